//! `GET /images/search`.

use proto::error::ApiError;
use serde::{Deserialize, Serialize};

use crate::request::query::Query;

/// Names of the filters.
pub const FILTERS: [&str; 3] = ["is-automated", "is-official", "stars"];

/// A repository in the answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SearchResult {
    /// How many users have marked it.
    pub star_count: u64,
    /// Whether the registry itself maintains it.
    pub is_official: bool,
    /// Its name.
    pub name: String,
    /// Always false, as in Docker.
    pub is_automated: bool,
    /// A line about it.
    pub description: String,
}

/// What is searched for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Search<'a> {
    /// It may begin with a registry.
    pub term: &'a str,
    /// How many results the registry is asked for.
    pub limit: u32,
    stars: u64,
    is_official: Option<bool>,
    is_automated: bool,
}

impl<'a> Search<'a> {
    /// Reads the query.
    ///
    /// # Errors
    /// Names what is not valid.
    pub fn read(query: &'a Query) -> Result<Self, ApiError> {
        let (term, filters) = (query.text("term"), query.filters(&FILTERS)?);
        if term.contains("://") {
            return Err(ApiError::invalid(format!(
                "invalid repository name: repository name ({term}) should not have a scheme"
            )));
        }
        let limit = match query.number("limit")?.unwrap_or_default() {
            0 => 25,
            limit @ 1..=100 => limit,
            limit => {
                return Err(ApiError::invalid(format!("limit {limit} is outside the range of [1, 100]")));
            }
        };
        let stars = filters.values("stars").try_fold(0, |most: u64, text| match text.parse() {
            Ok(stars) => Ok(most.max(stars)),
            Err(_) => Err(ApiError::invalid(format!("invalid filter 'stars={text}'"))),
        })?;
        let is_automated = filters.switch("is-automated")?.unwrap_or_default();
        Ok(Self { term, limit, stars, is_official: filters.switch("is-official")?, is_automated })
    }

    /// Whether a result passes the filters.
    pub fn admits(&self, result: &SearchResult) -> bool {
        result.star_count >= self.stars
            && self.is_official.is_none_or(|wanted| wanted == result.is_official)
            && self.is_automated == result.is_automated
    }
}
