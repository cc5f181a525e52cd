//! `policy`: the rules of a border.

pub mod flags;
