//! Exports our own `getrandom`, so that the crate of that name, which looks the symbol up at run time, finds it.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rustc-link-arg-bins=-Wl,--export-dynamic-symbol=getrandom");
}
