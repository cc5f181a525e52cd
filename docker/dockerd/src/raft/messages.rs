//! The fields of etcd's and swarmkit's messages that lead to secrets and to credentials for registries.

use prost::Message;

#[derive(Message)]
pub struct SnapshotFile {
    #[prost(message, optional, tag = "2")]
    pub snapshot: Option<RaftSnapshot>,
}

#[derive(Message)]
pub struct RaftSnapshot {
    /// A [`Snapshot`] in an envelope.
    #[prost(bytes, tag = "1")]
    pub data: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SnapshotMetadata>,
}

#[derive(Message)]
pub struct SnapshotMetadata {
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

#[derive(Message)]
pub struct Snapshot {
    #[prost(message, optional, tag = "3")]
    pub store: Option<Objects>,
}

#[derive(Message)]
pub struct Objects {
    #[prost(message, repeated, tag = "2")]
    pub services: Vec<Service>,
    #[prost(message, repeated, tag = "6")]
    pub secrets: Vec<Secret>,
}

pub const ENTRY_RECORD: i64 = 2;

#[derive(Message)]
pub struct Record {
    #[prost(int64, tag = "1")]
    pub kind: i64,
    #[prost(bytes, tag = "3")]
    pub data: Vec<u8>,
}

pub const NORMAL_ENTRY: i32 = 0;

#[derive(Message)]
pub struct Entry {
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// A [`Transaction`] in an envelope.
    #[prost(bytes, tag = "4")]
    pub data: Vec<u8>,
}

#[derive(Message)]
pub struct Transaction {
    #[prost(message, repeated, tag = "2")]
    pub actions: Vec<Action>,
}

#[derive(Message)]
pub struct Action {
    #[prost(message, optional, tag = "3")]
    pub service: Option<Service>,
    #[prost(message, optional, tag = "7")]
    pub secret: Option<Secret>,
}

#[derive(Message)]
pub struct Secret {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "3")]
    pub spec: Option<SecretSpec>,
}

#[derive(Message)]
pub struct SecretSpec {
    #[prost(bytes, tag = "2")]
    pub data: Vec<u8>,
}

#[derive(Message)]
pub struct Service {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "3")]
    pub spec: Option<ServiceSpec>,
}

#[derive(Message)]
pub struct ServiceSpec {
    #[prost(message, optional, tag = "2")]
    pub task: Option<TaskSpec>,
}

#[derive(Message)]
pub struct TaskSpec {
    #[prost(message, optional, tag = "1")]
    pub container: Option<ContainerSpec>,
}

#[derive(Message)]
pub struct ContainerSpec {
    #[prost(message, optional, tag = "10")]
    pub pull_options: Option<PullOptions>,
}

#[derive(Message)]
pub struct PullOptions {
    #[prost(string, tag = "64")]
    pub registry_auth: String,
}
