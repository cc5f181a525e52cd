//! The platforms of machines and images.

/// The name that Go, and therefore Docker and images, use for an architecture that `uname -m` or Rust name otherwise.
pub fn go_arch(arch: &str) -> &str {
    match arch {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        "i386" | "i686" => "386",
        "loongarch64" => "loong64",
        _ if arch.starts_with("armv") => "arm",
        _ => arch,
    }
}
