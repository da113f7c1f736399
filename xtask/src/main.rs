//! The one entry for developers: `cargo xtask COMMAND`. [`USAGE`] lists the commands.

mod background;
mod bench;
mod check;
mod codegen;
mod differential;
mod dist;
mod doctor;
mod explore;
mod glibc;
mod image;
mod lints;
mod oci;
mod realkube;
mod sbom;
mod shell;
mod skipped;
mod test;
mod tidy;

use std::process::ExitCode;

const USAGE: &str = "cargo xtask COMMAND

  doctor              what is missing on this machine
  check [CRATE…]      formatting, lints, fast tests, house rules, docs: the inner loop
  test                `cargo test`, and then `test rest`
  test rest           formatting, house rules, lints, and the end-to-end tests on real Kubernetes
  test long [PART]    the long tests and fresh simulation seeds; or the end-to-end tests with PART in their names
  applications FILE…  delivers each file to a real member, checks that it stays quiet, edits it and removes it
  conformance [PART]  Kubernetes' own end-to-end tests: all chosen ones, and their page; the `short` ones; or those with
                      PART in their names
  differential [...]  10,000 random request sequences against kube-apiserver, and their page; `--help` for parts of it
  sim [...]           a fleet with injected faults, simulated from a seed; `--help`
  explore [...]       random histories of edits against the built program, judged by the rule of deletion; `--help`
  twins [...]         histories of commits against a root, compared with those of Flux and Argo CD; `--help`
  bench [NAME]        measures against etcd + kube-apiserver and a null server in one run
  screenshots         the console's pages in target/screenshots, and the README's picture
  dist [--target T]   archives and SBOMs of both programs, the charts and checksums, in target/archives
  image [...]         the container image as an OCI archive, without Docker; `--help` for its options
  codegen [NAME]      derives tables from the pinned Kubernetes, the CRDs, the command line's page and the
                      lints of crates that decide
  tidy                the house rules alone
  lints               Clippy alone
  realkube DIR        puts the pinned Kubernetes binaries into DIR/bin
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match words.as_slice() {
        ["doctor"] => doctor::run(),
        ["check", crates @ ..] => check::run(crates),
        ["test"] => test::run(),
        ["test", "rest"] => test::rest(),
        ["test", "long"] => test::long(None),
        ["test", "long", part] => test::long(Some(part)),
        ["applications", files @ ..] if !files.is_empty() => test::applications(files),
        ["conformance"] => test::conformance("all"),
        ["conformance", part] => test::conformance(part),
        ["differential", rest @ ..] => differential::run(rest),
        ["sim", rest @ ..] => explore::simulate(rest),
        ["explore", rest @ ..] => explore::run(rest),
        ["twins", rest @ ..] => explore::twins(rest),
        ["bench", rest @ ..] => bench::run(rest),
        ["screenshots"] => test::screenshots(),
        ["dist"] => dist::run(None),
        ["dist", "--target", target] => dist::run(Some(target)),
        ["image", rest @ ..] => image::run(rest),
        ["codegen"] => codegen::run(None),
        ["codegen", name] => codegen::run(Some(name)),
        ["tidy"] => tidy::run(),
        ["lints"] => check::lints(&[]),
        ["realkube", directory] => shell::run(&mut realkube::command(directory.as_ref(), &realkube::CLUSTER)),
        ["help" | "--help" | "-h"] => {
            shell::say(USAGE);
            return ExitCode::SUCCESS;
        }
        _ => {
            shell::complain(USAGE);
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            shell::complain(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}
