//! Access to bucket properties by name.

use super::{BucketSettings, PROPERTIES};

/// A row of [`PROPERTIES`].
#[derive(Debug)]
pub struct Property {
    pub name: &'static str,
    /// The valid values, quoted as in TOML.
    pub expected: &'static str,
    /// The first protocol version whose nodes know the property.
    pub since: u16,
    /// Whether a bucket takes the value from the bucket `default`.
    pub is_inherited: bool,
    /// Whether the HTTP API has it under this name.
    pub is_in_http: bool,
    /// Whether it describes all Redis databases, so that only the bucket `default` can have it.
    pub is_for_databases: bool,
    /// Whether it is usually set at run time, so that a configuration without it does not contradict the cluster.
    pub is_set_at_run_time: bool,
    pub(super) applies: Applies,
    pub(super) help: &'static [&'static str],
    pub(super) format: fn(&BucketSettings) -> String,
    pub(super) parse: fn(&mut BucketSettings, &str) -> Option<()>,
    pub(super) copy: fn(&BucketSettings, &mut BucketSettings),
}

/// The buckets in which a property may differ from its default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Applies {
    Always,
    WithTransactions,
    WithoutTransactions,
    /// Like `WithoutTransactions`, but a transactional bucket discards the value instead of refusing it.
    IgnoredWithTransactions,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadProperty {
    #[error("unknown bucket property '{0}': expected one of {names}", names = Property::names(|_| true))]
    Unknown(String),
    #[error("invalid value '{value}' for {name}: expected {expected}")]
    Invalid { name: &'static str, value: String, expected: String },
}

impl Property {
    pub fn named(name: &str) -> Result<&'static Property, BadProperty> {
        PROPERTIES.iter().find(|property| property.name == name).ok_or_else(|| BadProperty::Unknown(name.into()))
    }

    /// A list for messages.
    pub fn names(filter: fn(&Property) -> bool) -> String {
        Vec::from_iter(PROPERTIES.iter().filter(|property| filter(property)).map(|property| property.name)).join(", ")
    }

    /// The value, in the syntax that [`Property::set`] accepts.
    pub fn get(&self, settings: &BucketSettings) -> String {
        (self.format)(settings)
    }

    pub fn set(&self, settings: &mut BucketSettings, value: &str) -> Result<(), BadProperty> {
        let invalid = || BadProperty::Invalid { name: self.name, value: value.into(), expected: self.syntax() };
        (self.parse)(settings, value).ok_or_else(invalid)
    }

    /// Validates a value, and returns it as [`Property::get`] would.
    pub fn normalize(&self, value: &str) -> Result<String, BadProperty> {
        let mut settings = BucketSettings::default();
        self.set(&mut settings, value).map(|()| self.get(&settings))
    }

    pub fn default_value(&self) -> String {
        self.get(&BucketSettings::default())
    }

    /// Whether the value differs from the built-in default.
    pub fn is_set(&self, settings: &BucketSettings) -> bool {
        self.get(settings) != self.default_value()
    }

    pub fn applies_to(&self, settings: &BucketSettings) -> bool {
        self.applies == Applies::Always || settings.transactions == (self.applies == Applies::WithTransactions)
    }

    /// The valid values, without quotes.
    pub fn syntax(&self) -> String {
        self.expected.replace('"', "")
    }

    /// The lines that `kv-cli` and `config/reference.toml` show.
    pub fn description(&self) -> impl Iterator<Item = String> {
        let applies = match self.applies {
            Applies::Always if self.is_for_databases => "Only for the bucket default.",
            Applies::Always => "",
            Applies::WithTransactions => "Only for a transactional bucket.",
            Applies::WithoutTransactions => "Not for a transactional bucket.",
            Applies::IgnoredWithTransactions => "A transactional bucket ignores it.",
        };
        let rules = format!("{applies} {}", if self.is_inherited { "" } else { "Never inherited." }).trim().to_owned();
        self.help.iter().map(|line| line.trim().to_owned()).chain([rules]).filter(|line| !line.is_empty())
    }
}

/// A partial update of a bucket.
#[derive(Clone, Debug, Default)]
pub struct PropertyChanges {
    properties: Vec<&'static Property>,
    values: BucketSettings,
}

impl PropertyChanges {
    pub fn add(&mut self, name: &str, value: &str) -> Result<(), BadProperty> {
        let property = Property::named(name)?;
        property.set(&mut self.values, value).map(|()| self.properties.push(property))
    }

    pub fn has(&self, name: &str) -> bool {
        self.properties.iter().any(|property| property.name == name)
    }

    /// The new value of `transactions`, if there is one.
    pub fn transactions(&self) -> Option<bool> {
        self.has("transactions").then_some(self.values.transactions)
    }

    /// The new value of `shards`, if there is one.
    pub fn shards(&self) -> Option<u16> {
        self.has("shards").then_some(self.values.shards)
    }

    /// Adds what these changes imply for a Redis database, which is transactional unless they choose another kind.
    #[must_use]
    pub fn for_database(&self) -> PropertyChanges {
        let mut changes = self.clone();
        let mut disable = |name| changes.add(name, "false").expect("the property is a flag");
        if self.transactions() == Some(false) && !self.has("resp_strict") {
            disable("resp_strict");
        }
        if self.transactions().is_none() && self.values.excludes_transactions() {
            disable("transactions");
        }
        changes
    }

    /// The built-in defaults with these changes.
    pub fn values(&self) -> &BucketSettings {
        &self.values
    }

    /// Changes a bucket that ends up with `transactions`. The result is not validated.
    pub fn apply(&self, mut settings: BucketSettings, transactions: bool) -> BucketSettings {
        self.properties.iter().for_each(|property| (property.copy)(&self.values, &mut settings));
        let is_ignored = |property: &Property| transactions && property.applies == Applies::IgnoredWithTransactions;
        BucketSettings { transactions, ..settings }.without(is_ignored)
    }
}
