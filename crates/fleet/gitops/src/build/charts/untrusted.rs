//! Makes the files of an untrusted chart safe to render on the hub.

use helm_plan::archive::{self, Files, UNPACKED_LIMIT};

/// What a file takes in an archive besides its content.
const HEADER_BYTES: usize = 512;

/// Returns a chart without its schemas and those of its subcharts, because a schema can make Helm read a file or a URL.
/// Archived subcharts become directories, so that Helm unpacks nothing that was not checked. All paths are plain relative ones.
///
/// # Errors
/// Names a path that is not plain, or an archive that is invalid or too large.
pub(crate) fn sanitize(files: Files) -> Result<Files, String> {
    let (mut pending, mut safe, mut bytes) = (Vec::from_iter(files), Files::new(), 0);
    while let Some((path, content)) = pending.pop() {
        let lowercase = path.to_lowercase();
        let segments = Vec::from_iter(lowercase.split('/'));
        if path.contains('\\') || segments.iter().any(|it| ["", ".", ".."].contains(it)) {
            return Err(format!("{path:?} is not a valid path in a chart"));
        }
        match segments[..] {
            [.., "values.schema.json"] => {}
            // Helm ignores a subchart whose name begins like this.
            [.., "charts", name]
                if !name.starts_with(['_', '.']) && name.rsplit('.').next() == Some("tgz") =>
            {
                for (name, content) in archive::unpack(&content).map_err(|it| format!("{path}: {it}"))? {
                    bytes += HEADER_BYTES + path.len() + name.len() + content.len();
                    if bytes as u64 > UNPACKED_LIMIT {
                        return Err(format!(
                            "its subcharts are larger than {} MiB",
                            UNPACKED_LIMIT >> 20
                        ));
                    }
                    pending.push((format!("{path}.d/{name}"), content));
                }
            }
            _ => drop(safe.insert(path, content)),
        }
    }
    Ok(safe)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_schema_or_archive_reaches_helm() {
        let chart = |name: &str, content| {
            let usual = ["Chart.yaml", "values.schema.json", "charts/c/values.schema.json"];
            Files::from_iter(
                usual
                    .map(|it| (it.to_owned(), Vec::new()))
                    .into_iter()
                    .chain([(name.to_owned(), content)]),
            )
        };
        let inner = archive::pack(&chart("files/data.tgz", Vec::new())).unwrap();
        let outer = archive::pack(&chart("charts/b.tgz", inner)).unwrap();
        assert_eq!(
            Vec::from_iter(sanitize(chart("charts/a.tgz", outer)).unwrap().into_keys()),
            [
                "Chart.yaml",
                "charts/a.tgz.d/Chart.yaml",
                "charts/a.tgz.d/charts/b.tgz.d/Chart.yaml",
                "charts/a.tgz.d/charts/b.tgz.d/files/data.tgz"
            ]
        );
        for name in [
            "../a",
            "/a",
            "values.schema.json/.",
            "charts\\a.tgz",
            "charts/broken.tgz",
        ] {
            assert!(sanitize(chart(name, b"text".to_vec())).is_err(), "{name}");
        }
    }
}
