//! `uid_map` and `gid_map` of a user namespace.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let map = userns::IdMap::parse(text);
    assert_eq!(map.range_of_root().is_some(), map.contains(0));
});
