//! What all requests have in their URL.

pub mod filters;
pub mod query;
pub mod version;
