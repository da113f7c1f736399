//! Counts the writes that kube-apiserver has answered.

use k8s_client::Client;

/// Sums the write requests, failed ones too, over the series that `includes` accepts. Leases do not count.
pub(crate) async fn count(client: &Client, includes: impl Fn(&str) -> bool) -> anyhow::Result<u64> {
    let response = client
        .request(http::Request::get("/metrics").body(Vec::new())?)
        .await?;
    let is_write = |line: &&str| {
        line.starts_with("apiserver_request_total{")
            && !line.contains("resource=\"leases\"")
            && ["POST", "PUT", "PATCH", "APPLY", "DELETE"]
                .iter()
                .any(|verb| line.contains(&format!("verb=\"{verb}\"")))
    };
    let writes = Vec::from_iter(std::str::from_utf8(response.body())?.lines().filter(is_write));
    anyhow::ensure!(!writes.is_empty(), "the API server's metrics count no write");
    let included = writes.into_iter().filter(|it| includes(it));
    Ok(included
        .map(|line| line.rsplit(' ').next().unwrap_or_default().parse::<u64>())
        .sum::<Result<_, _>>()?)
}
