//! Prunes BuildKit's cache.

use docker_api::request::query::Query;
use futures::TryStreamExt;
use http::HeaderMap;
use prost::Message;
use proto::error::ApiError;

use super::{daemon, grpc};
use crate::swarm::Swarm;

const PRUNE: &str = "/moby.buildkit.v1.Control/Prune";

/// The filters that compare a field of a record.
const FIELDS: [&str; 8] = ["id", "parent", "type", "description", "inuse", "shared", "private", "label"];

#[derive(Message, PartialEq)]
struct PruneRequest {
    #[prost(string, repeated, tag = "1")]
    filter: Vec<String>,
    #[prost(bool, tag = "2")]
    all: bool,
    #[prost(int64, tag = "3")]
    keep_nanos: i64,
    #[prost(int64, tag = "4")]
    reserved_bytes: i64,
    #[prost(int64, tag = "5")]
    max_used_bytes: i64,
    #[prost(int64, tag = "6")]
    min_free_bytes: i64,
}

#[derive(Message)]
pub struct UsageRecord {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
}

impl PruneRequest {
    fn of(query: &Query) -> Result<Self, ApiError> {
        let filters = query.filters(&[FIELDS.as_slice(), &["label!", "until"]].concat())?;
        let mut conditions = Vec::new();
        for name in FIELDS {
            let operator = if name == "id" { "~=" } else { "==" };
            conditions.extend(filters.values(name).map(|value| format!("{name}{operator}{value:?}")));
        }
        let now = proto::model::Timestamp::now();
        let until = docker_api::network::pruned_until(&filters, now)?;
        let keep_nanos = until.map_or(0, |until| now.0.saturating_mul(1_000_000).saturating_sub(until));
        let bytes = |name: &str| query.number::<i64>(name).map(Option::unwrap_or_default);
        Ok(Self {
            filter: Vec::from_iter((!conditions.is_empty()).then(|| conditions.join(","))),
            all: query.flag("all"),
            keep_nanos: i64::try_from(keep_nanos).unwrap_or(i64::MAX),
            reserved_bytes: bytes("reserved-space")?.max(bytes("keep-storage")?),
            max_used_bytes: bytes("max-used-space")?,
            min_free_bytes: bytes("min-free-space")?,
        })
    }
}

/// Returns what was deleted. No `buildkitd` is started for this, since the disk may be full.
pub async fn prune(swarm: &Swarm, query: &Query) -> Result<Vec<UsageRecord>, ApiError> {
    let request = PruneRequest::of(query)?;
    let Some(buildkit) = daemon::connect(swarm).await else {
        let takes_all = request == PruneRequest { all: request.all, ..PruneRequest::default() };
        return if takes_all { daemon::remove_cache(swarm).await } else { Ok(Vec::new()) };
    };
    let call = grpc::request(PRUNE, HeaderMap::new(), grpc::frame(&request.encode_to_vec()).into());
    let answer = buildkit.call(call).await?;
    if let Some(status) =
        tonic::Status::from_header_map(answer.headers()).filter(|status| status.code() != tonic::Code::Ok)
    {
        return Err(ApiError::internal(format!("BuildKit cannot prune its cache: {}", status.message())));
    }
    grpc::messages(answer.into_body()).try_collect().await.map_err(grpc::broken)
}
