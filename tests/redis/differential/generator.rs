//! Builds random episodes from the [`grammar`](super::grammar).

mod transactional;

use std::fmt;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use sha1::{Digest, Sha1};

use self::transactional::INTERPRETER;
use super::CONNECTIONS;
use super::collections::{self, Theme};
use super::comparison::Comparison;
use super::grammar::{COMMANDS, Class, Definition, FORWARDING_SCRIPTS, RULES, SCRIPTS};
use super::specialized::{self, NEVER_MUTATED};

type Keys = [&'static str; 4];

/// An episode uses one set, so that its commands collide. Together the sets reach every node as first primary.
const KEY_SETS: [Keys; 4] =
    [["k0", "k1", "k2", "k:ü"], ["k0", "k3", "k4", "k 1"], ["k1", "k5", "k6", "k*"], ["k2", "k7", "k8", "K1"]];
/// Likewise for a sharded bucket. The tags `b` and `f` are in different slots of one shard.
const TAGGED_KEY_SETS: [Keys; 4] = [
    ["k{a}0", "k{a}1", "{a}", "a"],
    ["k{b}0", "k{b}1", "k{b}{c}", "k{f}"],
    ["k{c}0", "k{c}1", "k{c}2", "k{}{c}"],
    KEY_SETS[0],
];
const SCENARIOS_PER_EPISODE: usize = 30;

/// The elements that fill the collections of an episode.
#[derive(Clone, Copy)]
struct Size {
    elements: i64,
    element_bytes: usize,
}

/// A root alone, about 6 kB in pages, and about 130 kB in a tree of three levels.
const SIZES: [Size; 3] = [
    Size { elements: 6, element_bytes: 5 },
    Size { elements: 200, element_bytes: 40 },
    Size { elements: 800, element_bytes: 220 },
];

#[derive(Clone)]
pub struct Command {
    pub words: Vec<Vec<u8>>,
    pub class: Class,
    pub comparison: Comparison,
    /// The name under which differences are grouped.
    pub label: String,
    /// For `EXEC` or a script, the commands whose replies it returns.
    pub queued: Vec<Command>,
}

impl Command {
    pub fn new(words: &[&str]) -> Command {
        let (label, words) = (words[0].into(), words.iter().map(|word| word.as_bytes().into()).collect());
        Command { words, class: Class::General, comparison: Comparison::Exact, label, queued: vec![] }
    }

    pub fn compared(self, comparison: Comparison) -> Command {
        Command { comparison, ..self }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let quote = |word: &Vec<u8>| match !word.is_empty() && word.iter().all(u8::is_ascii_graphic) {
            _ if word.starts_with(b"local call") => {
                format!("{:?}", String::from_utf8_lossy(word).replace(INTERPRETER, ".."))
            }
            true if word.len() > 30 => format!("{}..({} bytes)", word[..8].escape_ascii(), word.len()),
            true => word.escape_ascii().to_string(),
            false => format!("\"{}\"", word.escape_ascii()).replace("\\'", "'"),
        };
        f.write_str(&Vec::from_iter(self.words.iter().map(quote)).join(" "))
    }
}

/// Commands that are sent together on one connection.
pub struct Pipeline {
    pub connection: usize,
    pub commands: Vec<Command>,
}

/// Resets everything that an episode can change.
pub fn cleanup(keys: Keys) -> Vec<Pipeline> {
    let reset = |connection| Pipeline { connection, commands: vec![Command::new(&["RESET"])] };
    let computed = Vec::from_iter(keys.iter().map(|key| format!("{key}:spare")));
    let delete = [&["DEL"], &keys[..], &Vec::from_iter(computed.iter().map(String::as_str))].concat();
    let commands = [&["SCRIPT", "FLUSH"], &["SELECT", "1"], &delete[..], &["SELECT", "0"], &delete[..]];
    let commands = commands.map(|words| Command::new(words).compared(Comparison::SameType)).into();
    (0..CONNECTIONS).map(reset).chain([Pipeline { connection: 0, commands }]).collect()
}

/// Reads the value and expiry of every key.
fn dump(keys: Keys, connection: usize, has_collections: bool) -> Pipeline {
    let mut commands = vec![];
    for database in ["0", "1"] {
        commands.extend([Command::new(&["SELECT", database]), Command::new(&[&["MGET"], &keys[..]].concat())]);
        let expiry = |key| Command::new(&["PEXPIRETIME", key]).compared(Comparison::Time { per_second: 1000 });
        commands.extend(keys.map(expiry));
        for key in keys.into_iter().filter(|_| has_collections) {
            commands.extend([
                Command::new(&["HGETALL", key]).compared(Comparison::UnorderedPairs),
                Command::new(&["SMEMBERS", key]).compared(Comparison::Unordered),
                Command::new(&["ZRANGE", key, "0", "-1", "WITHSCORES"]),
                Command::new(&["LRANGE", key, "0", "-1"]),
                Command::new(&["XINFO", "STREAM", key, "FULL", "COUNT", "0"]).compared(Comparison::StreamState),
            ]);
        }
    }
    Pipeline { connection, commands }
}

pub struct Generator {
    rng: SmallRng,
    /// The keys of the latest episode.
    pub keys: Keys,
    /// Whether the keys have hash tags, and commands stay in database 0.
    is_sharded: bool,
    /// The only key that commands may use, inside a script or a single-key transaction.
    pinned_key: Option<&'static str>,
    ttls_generated: u64,
    /// The types of collection in the latest episode; none if it has only strings.
    families: Theme,
    themes: &'static [Theme],
    ids_generated: i64,
    size: Size,
    /// The index of the element that `$next` names.
    next: i64,
    collection_episodes: usize,
}

impl Generator {
    pub fn new(seed: u64, themes: &'static [Theme]) -> Generator {
        Generator {
            rng: SmallRng::seed_from_u64(seed),
            keys: KEY_SETS[0],
            is_sharded: false,
            pinned_key: None,
            ttls_generated: 0,
            families: &[],
            themes,
            ids_generated: 0,
            size: SIZES[0],
            next: 0,
            collection_episodes: 0,
        }
    }

    /// An episode on collections. Consecutive calls go through each theme, in each size.
    pub fn collection_episode(&mut self) -> Vec<Pipeline> {
        self.choose_collections();
        self.episode()
    }

    /// Alternates between the two other kinds of episode for a transactional bucket.
    pub fn sharded_episode(&mut self) -> Vec<Pipeline> {
        self.is_sharded = true;
        let mut episode = if self.rng.random() { self.transactional_episode() } else { self.collection_episode() };
        episode.insert(0, Pipeline { connection: 0, commands: vec![Command::new(&["FLUSHALL"])] });
        for pipeline in &mut episode {
            pipeline.commands.retain(|command| command.label != "SELECT");
        }
        episode.retain(|pipeline| !pipeline.commands.is_empty());
        episode
    }

    /// An episode without the general commands whose replies have changed since Redis 7.0.
    pub fn newer_episode(&mut self) -> Vec<Pipeline> {
        const UNCHANGED: &[&str] = &["RENAME", "EXPIREAT", "PERSIST", "PEXPIRETIME", "DEL", "INCR", "TYPE"];
        self.choose_collections();
        let mut episode = self.start_episode();
        for connection in (0..CONNECTIONS).cycle().take(SCENARIOS_PER_EPISODE) {
            let commands = self.repeat(1, 6, |generator| match generator.rng.random_range(0..8) {
                0 => generator.named(|name, _| UNCHANGED.contains(&name)),
                1 => generator.script_for(true),
                _ => generator.on_collection(&[Class::Key]),
            });
            let commands = if self.rng.random_ratio(1, 4) { self.transaction_of(commands) } else { commands };
            episode.push(Pipeline { connection, commands });
        }
        episode.push(dump(self.keys, 0, true));
        episode
    }

    /// Only the commands of the theme, without scripts or transactions.
    pub fn plain_episode(&mut self) -> Vec<Pipeline> {
        self.choose_collections();
        let mut episode = self.start_episode();
        let commands = self.repeat(60, 60, |generator| generator.on_collection(&[Class::Key]));
        episode.extend([Pipeline { connection: 0, commands }, dump(self.keys, 0, true)]);
        episode
    }

    fn choose_collections(&mut self) {
        let (theme, round) =
            (self.collection_episodes % self.themes.len(), self.collection_episodes / self.themes.len());
        self.collection_episodes += 1;
        self.families = self.themes[theme];
        self.size = SIZES[round % SIZES.len()];
    }

    /// Chooses the keys and the protocols, and fills the collections.
    fn start_episode(&mut self) -> Vec<Pipeline> {
        self.keys = self.pick(if self.is_sharded { &TAGGED_KEY_SETS } else { &KEY_SETS });
        let mut episode = vec![];
        for connection in 0..CONNECTIONS {
            let hello = Command::new(&["HELLO", self.pick(&["2", "3"])]).compared(Comparison::SameType);
            episode.push(Pipeline { connection, commands: vec![hello] });
        }
        if !self.families.is_empty() {
            let keys = self.keys;
            episode.push(Pipeline { connection: 0, commands: keys[1..].iter().map(|key| self.fill(key)).collect() });
        }
        episode
    }

    /// Pipelines to send one after another, starting from empty databases.
    pub fn episode(&mut self) -> Vec<Pipeline> {
        let has_collections = !self.families.is_empty();
        let mut episode = self.start_episode();
        for _ in 0..SCENARIOS_PER_EPISODE {
            let connection = self.rng.random_range(0..CONNECTIONS);
            let commands = match self.rng.random_range(0..40) {
                0 => vec![self.of_class(Class::Scan)],
                1..4 => self.watched_transaction(connection, &mut episode),
                4..8 => self.transaction(),
                8..11 if has_collections => {
                    let key = self.key();
                    vec![Command::new(&["DEL", key]), self.fill(key)]
                }
                11..16 if has_collections => vec![self.on_collection(&[Class::Cursor, Class::Sample, Class::General])],
                8..24 => vec![self.command()],
                _ => self.repeat(2, 16, Generator::pipeline_entry).concat(),
            };
            episode.push(Pipeline { connection, commands });
        }
        episode.push(dump(self.keys, self.rng.random_range(0..CONNECTIONS), has_collections));
        episode
    }

    /// Adds about three quarters of the episode's elements to a key.
    fn fill(&mut self, key: &str) -> Command {
        let (name, template) = self.families.choose(&mut self.rng).unwrap().fill;
        let mut command =
            if name.contains(' ') { Command::new(&["EVAL", name, "1", key]) } else { Command::new(&[name, key]) };
        for index in 0..self.size.elements {
            if index == 0 || self.rng.random_ratio(3, 4) {
                self.next = index;
                self.expand(template, &mut command.words);
            }
        }
        command
    }

    fn pipeline_entry(&mut self) -> Vec<Command> {
        match self.rng.random_range(0..20) {
            0 => self.transaction(),
            1 => vec![self.of_class(Class::Session)],
            _ => vec![self.command()],
        }
    }

    fn transaction(&mut self) -> Vec<Command> {
        let queued = self.repeat(0, 6, Generator::command);
        self.transaction_of(queued)
    }

    fn transaction_of(&mut self, queued: Vec<Command>) -> Vec<Command> {
        let mut commands = [&[Command::new(&["MULTI"])], &queued[..]].concat();
        let exec = Command { queued, ..Command::new(&["EXEC"]) };
        commands.extend(match self.rng.random_range(0..30) {
            0..3 => vec![Command::new(&["DISCARD"])],
            3 => vec![Command::new(&["RESET"])],
            4 => vec![Command::new(&["MULTI"]), exec],
            5 => vec![Command::new(&["WATCH", self.key()]), exec],
            _ => vec![exec],
        });
        commands
    }

    /// Appends `WATCH` and possibly conflicting commands to the episode, and returns the rest of the transaction.
    fn watched_transaction(&mut self, connection: usize, episode: &mut Vec<Pipeline>) -> Vec<Command> {
        self.pinned_key = Some(self.key());
        let mut commands = self.repeat(0, 1, Generator::command);
        commands.push(Command::new(&["WATCH", self.key()]));
        let (other, between) = (self.rng.random_range(0..CONNECTIONS), self.repeat(0, 2, Generator::command));
        if other == connection {
            commands.extend(between);
        } else {
            episode.push(Pipeline { connection, commands: std::mem::take(&mut commands) });
            episode.push(Pipeline { connection: other, commands: between });
        }
        if self.rng.random_ratio(1, 8) {
            commands.push(Command::new(&["UNWATCH"]));
        }
        commands.extend(self.transaction());
        self.pinned_key = None;
        commands
    }

    fn command(&mut self) -> Command {
        if !self.families.is_empty() && self.rng.random_ratio(4, 5) {
            return if self.rng.random_ratio(1, 6) { self.scripted() } else { self.on_collection(&[Class::Key]) };
        }
        match self.rng.random_range(0..100) {
            0 if self.pinned_key.is_none() => self.of_class(Class::Keyspace),
            1..20 if self.pinned_key.is_none() => self.of_class(Class::General),
            20..30 => self.scripted(),
            30..40 => self.named(|name, _| name == "SET"),
            _ => self.of_class(Class::Key),
        }
    }

    fn scripted(&mut self) -> Command {
        let on_collection = !self.families.is_empty() && self.rng.random_ratio(9, 10);
        self.script_for(on_collection)
    }

    fn script_for(&mut self, on_collection: bool) -> Command {
        let key = self.key();
        let outer = self.pinned_key.replace(key);
        let inner = if on_collection { self.on_collection(&[Class::Key]) } else { self.of_class(Class::Key) };
        self.pinned_key = outer;
        let name = self.pick(&["EVAL", "EVAL", "EVAL", "EVAL_RO"]);
        let mut command = Command::new(&[name, self.pick(FORWARDING_SCRIPTS), "1", key]).compared(inner.comparison);
        command.words.extend(inner.words);
        command
    }

    fn of_class(&mut self, wanted: Class) -> Command {
        self.named(|_, class| class == wanted)
    }

    fn named(&mut self, filter: impl Fn(&str, Class) -> bool) -> Command {
        let mut candidates = Vec::from_iter(COMMANDS.iter().filter(|(name, class, ..)| filter(name, *class)));
        candidates.retain(|(name, ..)| !self.is_sharded || !["SELECT", "MOVE", "FLUSHALL"].contains(name));
        self.instantiate(&candidates)
    }

    /// A command of one of the episode's families, of the given classes if the family has any.
    fn on_collection(&mut self, classes: &[Class]) -> Command {
        let commands = self.families.choose(&mut self.rng).unwrap().commands;
        let candidates = Vec::from_iter(commands.iter().filter(|command| classes.contains(&command.1)));
        if candidates.is_empty() { self.on_collection(&[Class::Key]) } else { self.instantiate(&candidates) }
    }

    fn instantiate(&mut self, candidates: &[&Definition]) -> Command {
        let &(name, class, comparison, template) = self.pick(candidates);
        let mut command = Command { class, comparison, ..Command::new(&[name]) };
        self.expand(template, &mut command.words);
        // A key name serves as the invalid word, so that a command that accepts it stays within the known keys. No
        // mutation shifts arguments, which could turn a small number into a TTL.
        let (position, invalid) = (self.rng.random_range(0..command.words.len()), self.key().into());
        match self.rng.random_range(0..50) {
            0..3 if NEVER_MUTATED.contains(&name) || name == "AUTH" => {}
            0 if (name, class) != ("SPOP", Class::Key) => command.words.truncate(position + 1),
            // Redis 7.0 applies the `SETNAME` of a `HELLO` that then fails. In KV a failed `HELLO` has no effect.
            1 if name != "HELLO" => command.words.push(invalid),
            2 if position > 0 => command.words[position] = invalid,
            3..10 => command.words[0].make_ascii_lowercase(),
            _ => {}
        }
        command
    }

    fn expand(&mut self, template: &str, words: &mut Vec<Vec<u8>>) {
        for word in template.split('|').choose(&mut self.rng).unwrap().split_ascii_whitespace() {
            match RULES
                .iter()
                .chain(collections::RULES)
                .chain(specialized::RULES)
                .chain(super::newer::RULES)
                .find(|(name, _)| *name == word)
            {
                Some(("$lookup", _)) if self.pinned_key.is_some() => {}
                Some((_, rule)) => self.expand(rule, words),
                None => words.push(self.terminal(word)),
            }
        }
    }

    fn terminal(&mut self, word: &str) -> Vec<u8> {
        match word {
            "$key" => self.key().into(),
            "$empty" => vec![],
            "$padded" => self.pick(&[" 1", "1 "]).into(),
            "$binary" => self.repeat(1, 12, |generator| generator.pick(b"\0\r\n\xff\x80 a1")),
            "$ttl_seconds" => self.ttl_seconds().to_string().into(),
            "$ttl_ms" => (self.ttl_seconds() * 1000).to_string().into(),
            "$next" => self.element(self.next).into(),
            "$element" => self.random_element().into(),
            "$closed_element" => format!("[{}", self.random_element()).into(),
            "$open_element" => format!("({}", self.random_element()).into(),
            // Longer than a page, or than the part of a name that orders it. They differ only at the end.
            "$long" => format!("{}{}", "l".repeat(self.pick(&[511, 512, 3000])), self.pick(&["", "a", "b"])).into(),
            "$index" => self.index().to_string().into(),
            "$quarter" => (self.index() as f64 / 4.0).to_string().into(),
            "$open_quarter" => format!("({}", self.index() as f64 / 4.0).into(),
            "$natural" => self.index().abs().to_string().into(),
            "$new_id" => {
                self.ids_generated += 1;
                format!("{}-{}", 1000 + self.ids_generated / 2, self.ids_generated % 2).into()
            }
            "$longitude" => format!("{:.6}", self.rng.random_range(-5.0..5.0)).into(),
            "$latitude" => format!("{:.6}", self.rng.random_range(38.0..48.0)).into(),
            "$script" => self.pick(SCRIPTS).into(),
            "$digest" => {
                Sha1::digest(self.pick(SCRIPTS)).iter().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect()
            }
            _ if word.starts_with('$') && word != "$" => panic!("the grammar has no rule {word}"),
            _ => word.into(),
        }
    }

    fn element(&self, index: i64) -> String {
        format!("e{index:04}{}", "_".repeat(self.size.element_bytes - 5))
    }

    fn random_element(&mut self) -> String {
        let index = self.index().abs();
        self.element(index)
    }

    fn index(&mut self) -> i64 {
        self.rng.random_range(-self.size.elements..=self.size.elements)
    }

    /// The TTLs of an episode differ by at least 1,000 seconds, so `GT` and `LT` do not depend on timing.
    fn ttl_seconds(&mut self) -> u64 {
        self.ttls_generated += 1;
        (self.ttls_generated * 6007 % 10_007 + 1) * 1000
    }

    fn key(&mut self) -> &'static str {
        self.pinned_key.unwrap_or_else(|| self.keys.choose(&mut self.rng).unwrap())
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).unwrap()
    }

    fn repeat<T>(&mut self, min: usize, max: usize, mut make: impl FnMut(&mut Generator) -> T) -> Vec<T> {
        (0..self.rng.random_range(min..=max)).map(|_| make(self)).collect()
    }
}
