//! The port of a host that has none in the URL.

pub const ETCD: u16 = 2379;
pub const MYSQL: u16 = 3306;
pub const POSTGRES: u16 = 5432;
pub const REDIS: u16 = 6379;
pub const SENTINEL: u16 = 26379;
pub const ZOOKEEPER: u16 = 2181;
