//! Generates ACL rules, and commands with keys and channels that their patterns may match.

use kv_test_support::numbers::number;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Keys and channels. Those with special characters tell a wildcard from an escaped or misplaced one.
const NAMES: &str = r"a a1 a1 ab ab aB a:b ba b1 b1 abab c c 1 a* ? [ ] ^ - \ é";
/// Patterns that match several of the [`NAMES`], so that commands with several keys are allowed too.
const PATTERNS: &str = r"a* a* ab* b* c* a1 ab c ?? ?* *b *1 *a* a*b [ab]* [^a]* [a-c]? a\* **";
/// The parts of all other patterns, including the malformed ones that Redis tolerates.
const PATTERN_PARTS: &str =
    r"a a b 1 : * * ? [ab] [^a] [a-c] [c-a] [A-Z] [\]] [a-] [-a] [*?] [] [^] \* \? \a \\ [ [a [^ ] \ é";
const KEY_PREFIXES: [&str; 8] = ["~", "~", "~", "%R~", "%W~", "%RW~", "%wr~", "%r~"];
const FIRST_ARGUMENTS: &str = "+select|0 +select|1 +SELECT|2 +get|a1 +get|AB +set|ab +del|c +publish|b1 +info|memory \
    +keys|* +echo|1 +debug|sleep -select -get";
const RESETS: &str = "allkeys ~* resetkeys allchannels &* resetchannels allcommands nocommands +@all -@all";
/// These are invalid in a selector.
const OF_USERS: &str = "clearselectors clearselectors CLEARSELECTORS >pw <pw nopass on skip-sanitize-payload reset";
const INVALID: &str = "+nothing -nothing +@nothing + - +@ +| +select| +|get -select|0 +config|nothing -config|nothing \
    +config|get|port +select|0|1 +nothing|get % %R %X~a %RX~a %~a get * ( ) (+get (+get)) ((+get)) (+get)x #00 !00";

pub struct Generator {
    pub rng: StdRng,
    commands: Vec<String>,
    categories: Vec<String>,
}

impl Generator {
    /// Generators with different `lane`s give different rules.
    pub fn new(lane: u64, commands: Vec<String>, categories: Vec<String>) -> Generator {
        let seed = number("KV_SEED").unwrap_or(1_u64).wrapping_add(lane << 32);
        Generator { rng: StdRng::seed_from_u64(seed), commands, categories }
    }

    pub fn one_of(&mut self, words: &'static str) -> &'static str {
        Vec::from_iter(words.split(' ')).choose(&mut self.rng).unwrap()
    }

    /// Replaces `K` with a key or channel, `P` with a pattern and `D` with a database.
    pub fn fill(&mut self, template: &str) -> String {
        let words = template.split(' ').map(|word| match word {
            "K" => self.one_of(NAMES).into(),
            "P" => self.pattern(),
            "D" => self.one_of("0 1 2").into(),
            word => word.to_owned(),
        });
        Vec::from_iter(words).join(" ")
    }

    /// The arguments of `ACL SETUSER` that replace a user.
    pub fn user(&mut self) -> String {
        let mut rules = vec!["reset on nopass".into(), self.permissions().join(" ")];
        for _ in 0..self.rng.random_range(0..5_u32).saturating_sub(1) {
            rules.push(self.selector());
        }
        rules.join(" ")
    }

    /// The arguments of `ACL SETUSER` that change a user. Many are invalid.
    pub fn change(&mut self) -> String {
        let rules = (0..self.rng.random_range(1..4)).map(|_| match self.rng.random_range(0..10) {
            0 => self.one_of(INVALID).into(),
            1 => self.one_of(OF_USERS).into(),
            2 => self.one_of(RESETS).into(),
            3 => self.selector(),
            4 => {
                let unusual = *[INVALID, OF_USERS, RESETS].choose(&mut self.rng).unwrap();
                let rules = vec![self.command_rule(), self.one_of(unusual).into()];
                self.parenthesize(rules)
            }
            5 | 6 => self.pattern_rule(),
            _ => self.command_rule(),
        });
        Vec::from_iter(rules).join(" ")
    }

    /// Joins the rules of a selector into one argument, or leaves them as several.
    pub fn parenthesize(&mut self, rules: Vec<String>) -> String {
        let rules = rules.join(" ");
        match self.rng.random_range(0..4) {
            0 => format!("({rules})"),
            1 => format!("( {rules} )"),
            _ => format!("\"({rules})\""),
        }
    }

    fn selector(&mut self) -> String {
        let rules = self.permissions();
        self.parenthesize(rules)
    }

    fn permissions(&mut self) -> Vec<String> {
        let mut rules = vec![self.one_of("+@all +@all -@all +@read +@write").to_owned()];
        for _ in 0..self.rng.random_range(0..6) {
            rules.push(self.command_rule());
        }
        for _ in 0..self.rng.random_range(0..7) {
            rules.push(self.pattern_rule());
        }
        if self.rng.random_ratio(1, 4) {
            rules.push(self.one_of("allkeys ~* %R~* allchannels &*").into());
        }
        rules
    }

    fn command_rule(&mut self) -> String {
        let sign = self.one_of("+ -");
        match self.rng.random_range(0..3) {
            0 => format!("{sign}@{}", self.categories.choose(&mut self.rng).unwrap()),
            1 => format!("{sign}{}", self.commands.choose(&mut self.rng).unwrap()),
            _ => self.one_of(FIRST_ARGUMENTS).into(),
        }
    }

    fn pattern_rule(&mut self) -> String {
        let pattern = self.pattern();
        // KV stores `%R~* %W~*` as `~*`, after which no other pattern is valid. Redis keeps accepting them.
        if pattern == "*" {
            return "%R~*".into();
        }
        let prefix = if self.rng.random_ratio(1, 3) { "&" } else { KEY_PREFIXES.choose(&mut self.rng).unwrap() };
        format!("{prefix}{pattern}")
    }

    fn pattern(&mut self) -> String {
        if self.rng.random() {
            return self.one_of(PATTERNS).into();
        }
        (0..self.rng.random_range(1..4)).map(|_| self.one_of(PATTERN_PARTS)).collect()
    }
}
