//! The page's files, which are built into the program as they are written.

macro_rules! embedded {
    ($($path:literal,)*) => { &[$(($path, include_str!(concat!("../../page/src/", $path)))),*] };
}

const FILES: &[(&str, &str)] = embedded![
    "index.html",
    "icon.svg",
    "style.css",
    "diagram.js",
    "dom.js",
    "format.js",
    "graph.js",
    "health.js",
    "live.js",
    "main.js",
    "route.js",
    "widgets.js",
    "views/border.js",
    "views/events.js",
    "views/findings.js",
    "views/logs.js",
    "views/map.js",
    "views/nodes.js",
    "views/overview.js",
    "views/probes.js",
    "views/services.js",
    "views/stacks.js",
    "views/tasks.js",
    "views/volumes.js",
];

/// The media type and the content of a file.
pub fn find(path: &str) -> Option<(&'static str, &'static str)> {
    let path = if path.is_empty() { "index.html" } else { path };
    let (_, content) = FILES.iter().find(|(name, _)| *name == path)?;
    let media_type = match path.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => return None,
    };
    Some((media_type, content))
}
