//! How far a layer is on its way from or to a registry.

/// The state of a layer during a pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayerStep {
    /// It will be downloaded.
    Waiting,
    /// It is already here.
    Exists,
    /// It is being downloaded.
    Downloading {
        /// Bytes received.
        current: u64,
        /// Total bytes.
        total: u64,
    },
    /// It is downloaded.
    Downloaded,
    /// It is unpacked.
    Complete,
}

/// The state of a layer during a push.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PushStep {
    /// Checks whether the registry has it, and compresses it if not.
    Preparing,
    /// The registry already has it.
    Exists,
    /// It is being uploaded.
    Pushing {
        /// Bytes sent.
        current: u64,
        /// Total bytes.
        total: u64,
    },
    /// It is uploaded.
    Pushed,
}
