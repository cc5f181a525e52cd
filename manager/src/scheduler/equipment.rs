//! Whether a node has a task's platform and volume plugins, and allows its optional devices. Such nodes come first, but the
//! others are not refused: they may emulate the platform, or have got the plugin a moment ago. If not, the task says so there.

use proto::model::{Mount, Node, TaskSpec, go_arch, plugin_name};

pub(super) fn is_equipped(node: &Node, spec: &TaskSpec) -> bool {
    let Some(has) = &node.description else { return false };
    let runs = |platform: &String| {
        let (os, arch) = platform.split_once('/').unwrap_or_default();
        (os.is_empty() || os == has.os) && (arch.is_empty() || go_arch(arch) == go_arch(&has.arch))
    };
    let has_plugin = |driver| has.drivers.iter().any(|name| name == plugin_name(driver));
    let platforms = &spec.placement.platforms;
    has.grants.withheld(&spec.container.machine).next().is_none()
        && (platforms.is_empty() || platforms.iter().any(runs))
        && (has.drivers.is_empty() || spec.container.mounts.iter().filter_map(Mount::plugin).all(has_plugin))
}
