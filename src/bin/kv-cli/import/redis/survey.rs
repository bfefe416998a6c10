//! What a Redis server reports about itself before the import starts.

use redis::cmd;

use super::server::{Error, Server, reply};

/// The default of `resp.databases`.
const DATABASES: u32 = 16;

pub struct Survey {
    /// The databases to copy.
    pub databases: Vec<u32>,
    pub keys: u64,
    pub notes: Vec<String>,
    /// What the import cannot copy, besides whole keys.
    pub losses: Vec<String>,
}

impl Survey {
    pub fn of(server: &mut Server) -> Result<Survey, Error> {
        match (reply(server.query::<String>(cmd("INFO")))?, server.database) {
            (Ok(info), only) => Ok(Survey::parse(&info, only)),
            // `INFO` is not in the ACL category `@read`.
            (Err(_), Some(only)) => {
                let keys = server.query(cmd("DBSIZE"))?;
                Ok(Survey { keys, ..Survey::parse("", Some(only)) })
            }
            (Err(reason), None) if reason.starts_with("NOAUTH") => Err(Error::Reply(reason)),
            (Err(reason), None) => {
                Err(Error::Reply(format!("{reason}; without INFO, the URL must name a database, such as /0")))
            }
        }
    }

    fn parse(info: &str, only: Option<u32>) -> Survey {
        let mut survey = Survey { databases: Vec::from_iter(only), keys: 0, notes: vec![], losses: vec![] };
        for line in info.lines() {
            match line.split_once(':') {
                Some(("cluster_enabled", "1")) => survey.notes.push(
                    "this server is one node of a Redis Cluster and has only its own keys; import every primary".into(),
                ),
                Some(("master_link_status", "down")) => {
                    survey.notes.push("this replica is disconnected from its primary, so its data may be old".into())
                }
                Some((name, counts)) => {
                    let database = name.strip_prefix("db").and_then(|number| number.parse().ok());
                    if let Some(database) = database.filter(|database| only.is_none_or(|only| only == *database)) {
                        survey.databases.extend(only.is_none().then_some(database));
                        survey.add(database, counts);
                    }
                }
                None => {}
            }
        }
        if let Some(last) = survey.databases.iter().max().filter(|last| **last >= DATABASES) {
            survey.notes.push(format!("clients can select database {last} only if resp.databases is above {last}"));
        }
        survey
    }

    /// `counts` is a list such as `keys=5,expires=0`.
    fn add(&mut self, database: u32, counts: &str) {
        for (name, count) in counts.split(',').filter_map(|count| count.split_once('=')) {
            match (name, count.parse().unwrap_or(0)) {
                ("keys", keys) => self.keys += keys,
                // The names in Redis 7.4 and in Valkey 9.
                ("subexpiry" | "keys_with_volatile_items", 1..) => self.losses.push(format!(
                    "the TTLs of single fields in {count} of the hashes in database {database}: KV does not support \
                     them, so those fields will not expire"
                )),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_gives_the_databases_and_what_cannot_be_copied() {
        let info = "# Cluster\r\ncluster_enabled:1\r\ndb0:keys=5,expires=0,subexpiry=0\r\ndb20:keys=7,subexpiry=2\r\n";
        let all = Survey::parse(info, None);
        assert_eq!((all.databases, all.keys, all.notes.len(), all.losses.len()), (vec![0, 20], 12, 2, 1));
        let one = Survey::parse(info, Some(0));
        assert_eq!((one.databases, one.keys, one.notes.len(), one.losses.len()), (vec![0], 5, 1, 0));
    }
}
