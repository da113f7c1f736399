//! Prints the Prometheus configuration that scrapes a count. It never contains a credential.

use std::io::Write;

use find::{API, Search};
use fleet_client::Hub;
use http::Uri;
use query::MAX_SERIES;
use serde_json::{Value, json};

use super::{FindOptions, Mode};
use crate::Error;

/// The files beside the configuration that hold the scraper's token and the hub's CA.
const TOKEN_FILE: &str = "token";
const CA_FILE: &str = "ca.crt";

pub(super) async fn print_config(
    hub: &Hub,
    search: &mut Search<'_>,
    options: &FindOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (Mode::Count(fields), None, None) = (&options.mode, &options.sort_by, options.limit) else {
        return Err(Error::Usage(
            "-o prometheus needs --count-by, and takes neither --sort-by nor --limit".into(),
        ));
    };
    // A plain count rejects mistakes that a scrape only warns of.
    let series = search.count(fields, None).await?.groups.len();
    if series > MAX_SERIES {
        return Err(Error::Usage(format!(
            "--count-by gives {series} series, the limit is {MAX_SERIES}: count by fewer fields, or narrow the query"
        )));
    }
    let (kubeconfig, overrides) = hub.kubeconfig()?;
    let document = kubeconfig
        .with_server_path(overrides, API, "search")
        .map_err(Error::hub("cannot read the kubeconfig"))?;
    let query = query::find_query(&options.terms);
    let job = job(&document["clusters"][0]["cluster"], &query, fields)?;
    let mut files = format!("a ServiceAccount's token in the file {TOKEN_FILE}");
    if job["tls_config"]["ca_file"].is_string() {
        files += &format!(", and the hub's CA in {CA_FILE}");
    }
    let config = codec::yaml::to_string(&json!({"scrape_configs": [job]}));
    Ok(write!(out, "# Beside this file, put {files}.\n{config}")?)
}

/// Returns the scrape job for a kubeconfig's `cluster` whose server is the search API.
fn job(cluster: &Value, query: &str, fields: &str) -> Result<Value, Error> {
    let server = cluster["server"].as_str().unwrap_or_default().parse::<Uri>();
    let server =
        server.map_err(|error| Error::Failed(format!("the kubeconfig's server is not a URL: {error}")))?;
    let authority = server.authority().map_or("", |it| it.as_str());
    // A URL may have a password before its host.
    let target = authority.rsplit('@').next();
    let mut job = json!({
        // The shipped alerts recognize their jobs by this prefix.
        "job_name": format!("search/{query} by {fields}"),
        "scheme": server.scheme_str().unwrap_or("https"),
        "metrics_path": format!("{}/collectionresources/any", server.path()),
        "params": {"groups": ["*"], "q": [query], "countBy": [fields], "format": ["prometheus"]},
        "authorization": {"credentials_file": TOKEN_FILE},
        "static_configs": [{"targets": [target]}],
    });
    if cluster["insecure-skip-tls-verify"] == true {
        job["tls_config"]["insecure_skip_verify"] = true.into();
    } else if cluster["certificate-authority"].is_string()
        || cluster["certificate-authority-data"].is_string()
    {
        job["tls_config"]["ca_file"] = CA_FILE.into();
    }
    if let Some(name) = cluster["tls-server-name"].as_str() {
        job["tls_config"]["server_name"] = name.into();
    }
    Ok(job)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_keeps_the_servers_path_and_name_but_no_password() {
        let cluster = json!({"server": "https://me:secret@[::1]:6443/k8s/hub", "tls-server-name": "hub"});
        let job = job(&cluster, "kind:pod", "ns").unwrap();
        assert_eq!(job["static_configs"], json!([{"targets": ["[::1]:6443"]}]));
        assert_eq!(job["metrics_path"], "/k8s/hub/collectionresources/any");
        assert_eq!(job["tls_config"], json!({"server_name": "hub"}));
    }
}
