//! The cluster's objects in typed form.
//!
//! Each part of a task has exactly one writer: the user writes the spec (through the service), the allocator the allocation,
//! the scheduler the node, the orchestrator the desired state, and the agent the status. The same holds for other objects;
//! `manager::store::apply` enforces it.

mod addr;
mod cdi;
mod cluster;
mod condition;
mod confinement;
mod container;
mod definition;
mod digest;
mod driver;
mod endpoint;
mod event;
mod exec;
mod file;
mod floating;
mod generic;
mod grant;
mod handover;
mod health;
mod id;
mod idempotency;
mod image;
mod key_renewal;
mod level;
mod link;
mod locality;
mod log;
mod machine;
mod meta;
mod mount;
mod network;
mod node;
mod path;
mod platform;
pub mod policy;
mod publish;
mod restart;
mod service;
mod task;
mod transfer;
mod usage;
mod view;
mod volume;
mod volume_move;
mod vpn;
mod wireguard;
mod workload;

pub use addr::{Mac, Port, Protocol, SubnetAddr, Vni};
pub use cdi::{CdiName, NVIDIA_VISIBLE_DEVICES};
pub use cluster::{
    Cluster, ClusterSpec, ExternalCa, GivenRoot, HOLD_LEVEL, KeySubsystem, NetworkKey, OVERLAY_IPV6,
    RaftTicks, RootCa, RootRotation, UnlockKey,
};
pub use condition::{Condition, ConditionCode, ConditionKind, ObjectKind, Severity};
pub use confinement::{Confinement, MASKED_PATHS, READ_ONLY_PATHS, SeccompProfile, UNCONFINED};
pub use container::{ContainerSpec, DnsConfig, Healthcheck, RegistryAuth, Ulimit};
pub use definition::{
    ContainerInterface, CreateOptions, Definition, DefinitionUpdate, NetworkMode, OF_CONTAINER, StartFailure,
};
pub use digest::{EndpointDigest, endpoint_digest, members_digest};
pub use driver::{
    BridgeOptions, DRIVERS, DriverError, DriverInfo, GatewayMode, IpvlanFlag, IpvlanMode, IpvlanOptions,
    MacvlanMode, MacvlanOptions, NetworkDriver, NetworkScope, OPTION_BRIDGE_NAME, OPTION_ENCRYPTED,
    OPTION_MTU, OPTION_PARENT, OPTION_VNI, OverlayEncryption, OverlayOptions, PluginDriver, Routing,
};
pub use endpoint::{EndpointSettings, InterfaceSysctl};
pub use event::{Event, EventKind};
pub use exec::{ExecSpec, ExecState, ExecView};
pub use file::{Config, FileReference, FileSpec, Payload, Secret, Templating};
pub use floating::{
    AddressClaim, AddressClaims, AddressMove, ClaimState, FloatingAddress, Inability, MAX_FLOATING_ADDRESSES,
};
pub use generic::{GenericResource, GenericResources};
pub use grant::{DEVICES_SETTING, Grants, PRIVILEGED_SETTING, Withheld};
pub use handover::{HandoverStep, PortHandover, Side};
pub use health::{Check, Health, HealthReport};
pub use id::{
    CONTAINER_ID_LEN, ClusterId, ConfigId, ContainerId, ExecId, IdempotencyKey, InvalidId, MoveId, NetworkId,
    NodeId, SWARM_ID_LEN, SecretId, ServiceId, SessionId, TaskId,
};
pub use idempotency::IdempotencyRecord;
pub use image::{BuildOptions, BuildProgress, ImageView, PullProgress, PushProgress};
pub use key_renewal::{KeyRenewal, RenewalStep};
pub use level::{Level, engine_version};
pub use link::Link;
pub use locality::{PREFER_LABEL, Preference, ZONE_LABEL};
pub use log::{
    Fluentd, Gelf, GelfCompression, JOURNALD, JSON_FILE, LOCAL_LOG, LOG_DRIVERS, LogAddress, LogDriver,
    LogFileOptions, LogSettings, LogSink, LogTls, NO_LOG, SYSLOG, Syslog, SyslogFormat,
};
pub use machine::{BlockDeviceLimits, DeviceMapping, DeviceRule, MachineAccess, MachineNamespace, Shares};
pub use meta::{Meta, Millis, Revision, Timestamp};
pub use mount::{Mount, MountKind, MountPoint};
pub use network::{IpamConfig, Network, NetworkAllocation, NetworkMember, NetworkSpec, ROUTERS, Subnet};
pub use node::{
    AddressFlags, Availability, DRAIN_DEADLINE, ManagerStatus, Node, NodeDescription, NodeKey, NodeSpec,
    NodeState, NodeStatus, Reachability, Role,
};
pub use path::{Change, ChangeKind, PathStat};
pub use platform::go_arch;
pub use policy::Caller;
pub use publish::{MeshOptions, NodeLabel, PUBLISH_LABEL, PortOptions, PortSelector};
pub use restart::{RestartRule, restart_delay};
pub use service::{
    EndpointMode, EndpointSpec, FOLLOW_VOLUMES, FailureAction, HAS_RUN, PortConfig, PublishMode,
    ReplicatedJob, STACK_LABEL, Service, ServiceAllocation, ServiceMode, ServiceOutline, ServiceSpec,
    UpdateConfig, UpdateFailure, UpdateOrder, UpdateState, UpdateStatus, Vip,
};
pub use task::{
    Attachment, BRIDGE_NETWORK, GATEWAY_NETWORK, HOST_NETWORK, NO_NETWORK, NetworkAttachmentConfig,
    OPTION_VIP, Placement, Resources, RestartCondition, RestartPolicy, Restarts, SlotId, Task,
    TaskAllocation, TaskSpec, TaskState, TaskStatus,
};
pub use transfer::{LayerStep, PushStep};
pub use usage::{BlockUsage, ContainerUsage, CpuUsage, InterfaceUsage, MemoryUsage};
pub use view::{ContainerNetwork, ContainerPaths, ContainerRun, ContainerView, RunState};
pub use volume::{LocalVolumes, Volume, VolumeClaim, plugin_name};
pub use volume_move::{
    INCOMPLETE_COPY_LABEL, MovePhase, MoveScope, MoveSide, MovingSlot, OUTDATED_COPY_LABEL, VolumeMove,
};
pub use vpn::{
    OuterAddrs, ProbeKey, VPN_CONTAINER_SUBNET, VPN_DEVICE_SUBNET, VPN_SUBNET, Vpn, VpnMember, VpnNumber,
    VpnPeer, VpnReport, VpnStage, VpnTable, WIREGUARD_LABEL,
};
pub use wireguard::{WireguardEnd, WireguardKey};
pub use workload::{AttachmentId, Endpoint, InterfaceSettings, Owner, PluginDevice, Workload, WorkloadId};
