//! Episodes for transactional buckets, in which transactions, `WATCH` and scripts use any keys of one database.

use rand::RngExt;

use super::{CONNECTIONS, Class, Command, Comparison, Generator, Pipeline, dump};

const SCENARIOS_PER_EPISODE: usize = 14;

/// Runs the commands in `ARGV`, each of which follows its number of words.
pub const INTERPRETER: &str = "local replies, i = {}, 1 while ARGV[i] do local last = i + ARGV[i] \
    replies[#replies + 1] = call(unpack(ARGV, i + 1, last)) i = last + 1 end";

/// Ways to fail at the end of a script. The earlier writes remain.
const FAILURES: &[&str] = &["error('failed')", "return redis.error_reply('FAILED on purpose')", "redis.call('get')"];

/// Scripts that pass data between two declared keys, the undeclared key `ARGV[1]`, and keys that they compute.
const DEPENDENT_SCRIPTS: &[&str] = &[
    "redis.call('decrby', KEYS[1], 3) return redis.call('incrby', ARGV[1], redis.call('incr', KEYS[2]))",
    "redis.call('set', KEYS[1], ARGV[1]) return redis.call('append', redis.call('get', KEYS[1]), KEYS[2])",
    "redis.call('rename', KEYS[1], ARGV[1]) redis.call('rename', KEYS[2], KEYS[1]) return redis.call('dbsize')",
    "local spare = KEYS[1] .. ':spare' redis.call('rename', KEYS[1], spare) redis.call('copy', KEYS[2], KEYS[1]) \
     return redis.call('rename', spare, ARGV[1])",
    "local keys = redis.call('keys', '*') table.sort(keys) \
     for _, key in ipairs(keys) do redis.call('persist', key) end return #keys",
];

/// Where a command will run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Context {
    Plain,
    /// After `WATCH` or `MULTI`.
    Transaction,
    Script,
}

impl Context {
    fn allows(self, command: &Command) -> bool {
        let has = |word: &str| command.words.iter().any(|own| own.eq_ignore_ascii_case(word.as_bytes()));
        let is_in_the_past = |pair: &[Vec<u8>]| pair[0].ends_with(b"XAT") && pair[1] == b"1";
        // Redis would store the expired key, and count it in `DBSIZE` for an unpredictable time.
        if has("SET") && command.words.windows(2).any(is_in_the_past) {
            return false;
        }
        let stays_in_database = !["SELECT", "FLUSHALL", "DB"].into_iter().any(has);
        match self {
            Context::Plain => true,
            Context::Transaction => stays_in_database,
            // A script that fails would hide the reply that shows an allowed difference in precision.
            Context::Script => stays_in_database && command.comparison != Comparison::Float,
        }
    }
}

impl Generator {
    /// An episode on strings or collections. Databases 0 and 1 must be transactional.
    pub fn transactional_episode(&mut self) -> Vec<Pipeline> {
        self.families = &[];
        let has_collections = self.rng.random_ratio(2, 3);
        if has_collections {
            self.choose_collections();
        }
        let mut episode = self.start_episode();
        for _ in 0..SCENARIOS_PER_EPISODE {
            let connection = self.rng.random_range(0..CONNECTIONS);
            let key = self.key();
            let commands = match self.rng.random_range(0..24) {
                0 => vec![self.of_class(Class::Scan)],
                // `EXISTS` makes Redis remove the expired key.
                1 => vec![Command::new(&["SET", key, "a", "PXAT", "1"]), Command::new(&["EXISTS", key])],
                2..8 => self.multi_key_watch(connection, &mut episode),
                8..12 if has_collections => vec![Command::new(&["DEL", key]), self.fill(key)],
                12 if has_collections => vec![self.on_collection(&[Class::Cursor, Class::Sample, Class::General])],
                _ => self.repeat(2, 16, Generator::atomic_step).concat(),
            };
            episode.push(Pipeline { connection, commands });
        }
        episode.push(dump(self.keys, self.rng.random_range(0..CONNECTIONS), has_collections));
        episode
    }

    /// An episode in database 0 that sends each command alone.
    pub fn stepwise_episode(&mut self) -> Vec<Pipeline> {
        self.choose_collections();
        let mut episode = self.start_episode();
        let commands = self.repeat(80, 80, |generator| generator.command_in(Context::Transaction));
        episode.extend(commands.into_iter().map(|command| Pipeline { connection: 0, commands: vec![command] }));
        episode
    }

    fn atomic_step(&mut self) -> Vec<Command> {
        match self.rng.random_range(0..30) {
            0 => vec![self.of_class(Class::Session)],
            1..10 => self.multi_key_transaction(),
            _ => vec![self.command_in(Context::Plain)],
        }
    }

    fn multi_key_transaction(&mut self) -> Vec<Command> {
        let queued = self.repeat(0, 8, |generator| generator.command_in(Context::Transaction));
        self.transaction_of(queued)
    }

    /// Like [`Generator::watched_transaction`], but the watched keys are independent of those in the commands.
    fn multi_key_watch(&mut self, connection: usize, episode: &mut Vec<Pipeline>) -> Vec<Command> {
        let mut commands = vec![];
        for _ in 0..self.rng.random_range(1..=2) {
            commands.push(Command::new(&[vec!["WATCH"], self.repeat(1, 3, Generator::key)].concat()));
            commands.extend(self.repeat(0, 1, |generator| generator.command_in(Context::Transaction)));
            let other = self.rng.random_range(0..CONNECTIONS);
            if other != connection {
                episode.push(Pipeline { connection, commands: std::mem::take(&mut commands) });
                episode.push(Pipeline { connection: other, commands: self.atomic_step() });
            }
        }
        if self.rng.random_ratio(1, 8) {
            commands.push(Command::new(&["UNWATCH"]));
        }
        commands.extend(self.multi_key_transaction());
        commands
    }

    fn command_in(&mut self, context: Context) -> Command {
        loop {
            let command = match self.rng.random_range(0..60) {
                0 => self.of_class(Class::Keyspace),
                1 => Command::new(&["DBSIZE"]),
                2 => Command::new(&["SCAN", "0", "COUNT", "5000"]).compared(Comparison::Page { width: 1 }),
                3..6 => self.named(|name, _| ["RENAME", "RENAMENX", "COPY", "PUBLISH"].contains(&name)),
                6..16 if context != Context::Script => self.interpreted_script(),
                16 if context != Context::Script => {
                    Command::new(&["EVAL", self.pick(DEPENDENT_SCRIPTS), "2", self.key(), self.key(), self.key()])
                }
                _ if context != Context::Script => self.command(),
                6..54 if !self.families.is_empty() => self.on_collection(&[Class::Key]),
                _ => self.of_class(Class::Key),
            };
            if context.allows(&command) {
                return if command.label == "DBSIZE" { command.compared(Comparison::Exact) } else { command };
            }
        }
    }

    /// A script that runs several commands, and declares keys regardless of those that it uses.
    fn interpreted_script(&mut self) -> Command {
        let call = self.pick(&["call", "pcall", "pcall"]);
        let end = if self.rng.random_ratio(1, 6) { self.pick(FAILURES) } else { "return replies" };
        let script = format!("local call = redis.{call} {INTERPRETER} {end}");
        let name = if self.rng.random_ratio(1, 10) { "EVAL_RO" } else { "EVAL" };
        let declared = self.repeat(0, 4, Generator::key);
        let mut command = Command::new(&[&[name, &script, &declared.len().to_string()], &declared[..]].concat());
        command.queued = self.repeat(1, 5, |generator| generator.command_in(Context::Script));
        for inner in &command.queued {
            command.words.push(inner.words.len().to_string().into());
            command.words.extend_from_slice(&inner.words);
        }
        command
    }
}
