//! Decides, before the import starts, whether a Redis server can be copied and which of its databases.

use redis::cmd;

use super::info::{Info, item};
use super::server::{Error, Server, reply};

/// The default of `resp.databases`.
const DATABASES: u32 = 16;

pub struct Survey {
    /// The databases to copy.
    pub databases: Vec<u32>,
    pub keys: u64,
    pub notes: Vec<String>,
}

impl Survey {
    /// With `is_one_shard`, the operator has accepted that a node of a Redis Cluster has only some of the keys.
    pub fn of(server: &mut Server, info: &Info, is_one_shard: bool) -> Result<Survey, Error> {
        info.check()?;
        if info.is_cluster_node() && !is_one_shard {
            check_cluster(&reply(server.query::<String>(cmd("CLUSTER").arg("NODES").take()))?.unwrap_or_default())?;
        }
        let mut survey = Survey::parse(info, server.database);
        // `INFO` is not in the ACL category `@read`.
        match (info.has_keyspace, server.database, info.refusal.as_deref().unwrap_or("INFO lists no databases")) {
            (true, ..) => {}
            (false, Some(_), _) => survey.keys = server.query(cmd("DBSIZE"))?,
            (false, None, reason) if reason.starts_with("NOAUTH") => return Err(Error::Reply(reason.into())),
            (false, None, reason) => {
                return Err(Error::Reply(format!("{reason}; without INFO, the URL must name a database, such as /0")));
            }
        }
        Ok(survey)
    }

    fn parse(info: &Info, only: Option<u32>) -> Survey {
        let mut survey = Survey { databases: Vec::from_iter(only), keys: 0, notes: vec![] };
        for (database, counts) in info.numbered("db").filter(|(database, _)| only.is_none_or(|only| only == *database))
        {
            survey.databases.extend(only.is_none().then_some(database));
            survey.keys += item(counts, "keys").and_then(|count| count.parse::<u64>().ok()).unwrap_or(0);
        }
        survey.databases.sort_unstable();
        if let Some(last) = survey.databases.last().filter(|last| **last >= DATABASES) {
            survey.notes.push(format!("clients can select database {last} only if resp.databases is above {last}"));
        }
        survey
    }
}

/// Fails unless the reply of `CLUSTER NODES` shows that no other node has slots.
fn check_cluster(nodes: &str) -> Result<(), Error> {
    const FIRST_SLOT: usize = 8;
    let nodes = nodes.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let primaries: Vec<_> = nodes.filter(|fields| fields.len() > FIRST_SLOT).collect();
    if matches!(&primaries[..], [only] if only[2].contains("myself")) {
        return Ok(());
    }
    let addresses: Vec<_> = primaries.iter().filter_map(|fields| fields[1].split('@').next()).collect();
    let list = if addresses.is_empty() { String::new() } else { format!(": {}", addresses.join(", ")) };
    Err(Error::Unusable {
        reason: "it is one node of a Redis Cluster, and has only a part of the keys".into(),
        advice: format!("Add --redis-shard, and import each primary{list}."),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_gives_the_databases_and_their_keys() {
        let info = Info::parse("# Keyspace\r\ndb0:keys=5,expires=0,subexpiry=0\r\ndb20:keys=7,subexpiry=2\r\n");
        let all = Survey::parse(&info, None);
        assert_eq!((all.databases, all.keys, all.notes.len()), (vec![0, 20], 12, 1));
        let one = Survey::parse(&info, Some(0));
        assert_eq!((one.databases, one.keys, one.notes.len()), (vec![0], 5, 0));
    }

    #[test]
    fn a_cluster_node_has_all_keys_only_if_no_other_has_slots() {
        let own = "a db1:1@2 myself,master - 0 0 1 connected 0-8000\n";
        assert!(check_cluster(&format!("{own}b db2:1@2 slave a 0 0 1 connected\n")).is_ok());
        let refused = check_cluster(&format!("{own}b db2:1@2 master - 0 0 2 connected 8001-16383\n"));
        assert!(matches!(refused, Err(Error::Unusable { advice, .. }) if advice.ends_with(": db1:1, db2:1.")));
        assert!(check_cluster("").is_err());
    }
}
