//! Tests of real processes, sockets and disks.

mod chaos;
mod cluster;
mod powerloss;
mod redis;
mod zookeeper;
