//! A machine behind an HTTP proxy.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::machine::{Machine, listen};

const VARIABLES: &str = "etc/systemd/system/tombolo-edge.service.d/proxy.env";
const DROP_IN: &str = "etc/systemd/system/kubelet.service.d/web.conf";
const UNIT: &str = "usr/lib/systemd/system/kubelet.service";

#[tokio::test]
async fn the_edge_proxy_gets_the_variables_that_systemd_gives_the_kubelet() {
    for (files, expected) in [
        (&[(UNIT, "[Service]\nEnvironment=OTHER=a")][..], None),
        (
            &[(
                DROP_IN,
                "\u{feff}[Service]\r\nEnvironment = \"HTTPS_PROXY=http://u:p%%40$$@a\" \\\r\n# c\r\n  no_proxy='b, c'\r\n",
            )],
            Some("HTTPS_PROXY=\"http://u:p%40\\$\\$@a\"\nno_proxy=\"b, c\"\n"),
        ),
        (
            &[
                (UNIT, "Environment=HTTPS_PROXY=a NO_PROXY=b"),
                (DROP_IN, "Environment=HTTPS_PROXY=c"),
            ],
            Some("HTTPS_PROXY=\"c\"\nNO_PROXY=\"b\"\n"),
        ),
        (
            &[(UNIT, "Environment=HTTPS_PROXY=a"), (DROP_IN, "Environment=")],
            None,
        ),
        (
            &[
                (
                    "lib/systemd/system/kubelet.service.d/web.conf",
                    "Environment=HTTPS_PROXY=a",
                ),
                (DROP_IN, ""),
            ],
            None,
        ),
        (
            &[(
                "etc/systemd/system/kubelet.service.d/web.conf.bak",
                "Environment=HTTPS_PROXY=a",
            )],
            None,
        ),
        (
            &[
                (
                    UNIT,
                    "EnvironmentFile=-/none\nEnvironmentFile=-/etc/default/kubelet",
                ),
                (DROP_IN, "Environment=https_proxy=a"),
                (
                    "etc/default/kubelet",
                    "#https_proxy=b\r\nhttps_proxy='c'\r\nhttp_proxy=d",
                ),
            ],
            Some("http_proxy=\"d\"\nhttps_proxy=\"c\"\n"),
        ),
        (
            &[(
                "etc/systemd/system.conf.d/a.conf",
                "[Manager]\nDefaultEnvironment=HTTPS_PROXY=a",
            )],
            Some("HTTPS_PROXY=\"a\"\n"),
        ),
    ] {
        let machine = Machine::start().await;
        files.iter().for_each(|(path, text)| machine.write(path, text));
        let before = machine.file_tree();
        machine.join("site", &[]).await.unwrap();
        let written = machine.file_tree().remove(&machine.root().join(VARIABLES));
        assert_eq!(written.map(|it| it.1).as_deref(), expected, "{files:?}");
        machine.leave(&[]).await.unwrap();
        assert_eq!(machine.file_tree(), before);
    }
}

#[tokio::test]
async fn the_shell_wins_if_it_has_an_https_proxy_and_only_root_can_read_the_password() {
    let mut machine = Machine::start().await;
    machine.write(VARIABLES, "");
    machine.write(DROP_IN, "Environment=HTTPS_PROXY=kubelet NO_PROXY=*");
    machine.shell = vec![("http_proxy", "apt".to_owned())];
    machine.join("site", &[]).await.unwrap();
    assert_eq!(
        machine.read(VARIABLES),
        "HTTPS_PROXY=\"kubelet\"\nNO_PROXY=\"*\"\n"
    );

    machine.shell = vec![("HTTPS_PROXY", "http://u:hunter2@shell".to_owned())];
    let output = machine.join("site", &[]).await.unwrap();
    assert!(
        output.contains("gets HTTPS_PROXY from this shell") && !output.contains("hunter2"),
        "{output}"
    );
    machine.shell.clear();
    machine.write(DROP_IN, "");
    machine.join("site", &[]).await.unwrap();
    let mut files = machine.file_tree();
    files.retain(|_, (_, text)| text.contains("hunter2"));
    let file = (0o100_600, "HTTPS_PROXY=\"http://u:hunter2@shell\"\n".to_owned());
    assert_eq!(files, [(machine.root().join(VARIABLES), file)].into());
}

#[tokio::test]
async fn a_new_password_reaches_the_kubelets_copy() {
    let copy = "etc/systemd/system/kubelet.service.d/tombolo-proxy.env";
    let mut machine = Machine::start().await;
    machine.write(copy, "HTTPS_PROXY=first");
    machine.write(DROP_IN, &format!("EnvironmentFile=/{copy}"));
    machine.shell = vec![("HTTPS_PROXY", "second".to_owned())];
    machine.join("site", &[]).await.unwrap();
    assert_eq!(machine.read(copy), "HTTPS_PROXY=\"second\"\n");

    machine.shell.clear();
    machine.write(VARIABLES, "HTTPS_PROXY=third");
    machine.leave(&[]).await.unwrap();
    assert_eq!(machine.read(copy), "HTTPS_PROXY=\"third\"\n");
}

#[tokio::test]
async fn a_failed_conversion_takes_the_variables_back() {
    let mut machine = Machine::start().await;
    machine.shell = vec![("HTTPS_PROXY", "shell".to_owned())];
    let before = machine.file_tree();
    machine.fail_systemctl_call(3);
    machine.join("site", &[]).await.unwrap_err();
    assert_eq!(machine.file_tree(), before);
}

#[tokio::test]
async fn the_commands_reach_the_api_server_through_the_proxy_of_the_kubelet() {
    let machine = Machine::start().await;
    let (sender, mut requests) = tokio::sync::mpsc::unbounded_channel();
    let port = listen(move |mut stream| {
        let sender = sender.clone();
        async move {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            sender.send(String::from_utf8(head).unwrap()).unwrap();
            stream.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").await
        }
    })
    .await;
    machine.write(
        DROP_IN,
        &format!("Environment=HTTPS_PROXY=http://u:p@127.0.0.1:{port}"),
    );
    let kubeconfig = machine.read("etc/kubernetes/kubelet.conf");
    machine.write(
        "etc/kubernetes/kubelet.conf",
        &kubeconfig.replace("http://127.0.0.1", "https://api.invalid"),
    );
    for result in [machine.join("site", &[]).await, machine.leave(&[]).await] {
        result.unwrap_err();
        let head = requests.try_recv().unwrap();
        assert!(
            head.starts_with("CONNECT api.invalid:") && head.contains("Basic dTpw"),
            "{head}"
        );
    }
}
