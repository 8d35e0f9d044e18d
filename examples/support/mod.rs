//! Argument parsing shared by the examples.

/// Keeps the examples away from the locks, pools and job records of an application on the server.
pub const NAMESPACE: &str = "lockwright-example";

/// Returns the URL given with `--url`, in [`NAMESPACE`], or that of an in-memory backend.
pub fn url() -> String {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => "memory://example".to_owned(),
        [flag, url] if flag == "--url" => in_own_namespace(url),
        other => panic!("unexpected arguments {other:?}: expected --url URL"),
    }
}

fn in_own_namespace(url: &str) -> String {
    let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
    let (server, query) = url.split_once('?').unwrap_or((url, ""));
    let namespace = format!("namespace={NAMESPACE}");
    let mut options: Vec<_> = query.split_terminator('&').collect();
    options.retain(|option| !option.starts_with("namespace="));
    options.push(&namespace);
    format!("{server}?{}{fragment}", options.join("&"))
}
