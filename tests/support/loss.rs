//! Ways to take nodes down temporarily.

use crate::process::Cluster;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// SIGKILL: sockets close immediately, and the nodes restart from what is on disk.
    Killed,
    /// SIGSTOP: sockets stay open but silent, and the nodes resume with their memory intact.
    Paused,
}

impl Loss {
    pub fn take(self, cluster: &mut Cluster, nodes: &[u32]) {
        match self {
            Loss::Killed => cluster.kill(nodes),
            Loss::Paused => nodes.iter().for_each(|id| cluster.pause(*id)),
        }
    }

    /// Restarts or resumes the nodes without waiting until they serve.
    pub fn give_back(self, cluster: &mut Cluster, nodes: &[u32]) {
        match self {
            Loss::Killed => nodes.iter().for_each(|id| cluster.run(*id)),
            Loss::Paused => nodes.iter().for_each(|id| cluster.resume(*id)),
        }
    }
}
