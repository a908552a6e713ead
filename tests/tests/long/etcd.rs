//! etcd survives a lost data directory and a full database.
