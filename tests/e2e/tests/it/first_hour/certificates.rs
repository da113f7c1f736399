//! `docs/operate/certificates.md`: a running fleet moves to a company's certificate, and then behind Debian's nginx.

use std::fs;

use e2e::Site;

use super::Terminal;
use super::terminal::{blocks, checkout};

const PAGE: &str = "docs/operate/certificates.md";
const FUNCTIONS: &str = r#"
ca() { openssl req -x509 -newkey rsa:2048 -nodes -keyout $1.key -out $1.crt -subj /CN=$1 -days 1; }
issue() { openssl req -x509 -newkey rsa:2048 -nodes -keyout $1.key -out $1.crt -subj /CN=$3 -CA $2.crt -CAkey $2.key -days 1 -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:$1.example.com; }
served() { openssl s_client -connect hub.example.com:8443 "$@" </dev/null 2>&1 | grep ^subject=; }
member() { tombolo up --data-dir $1 --listen 127.0.0.1:$2 --without scheduler,controllers,search,pools,console >$1.out & }
agent() { tombolo agent --join-file $1.yaml --kubeconfig $1/kubeconfig "${@:2}" 2>>$1.log & AGENT=$!; }
reach() { tombolo kubeconfig $1 >door && kubectl --kubeconfig door get ns default; }
echo 127.0.0.1 localhost hub.example.com fleet.example.com >hosts && mount --bind hosts /etc/hosts
"#;

#[test]
fn a_running_fleet_moves_to_a_companys_certificate_and_behind_a_proxy() {
    let test = "first_hour::certificates::a_running_fleet_moves_to_a_companys_certificate_and_behind_a_proxy";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut Terminal::with_charts(&site);
    terminal.run(&format!(
        "{FUNCTIONS} ca company-ca && issue hub company-ca first && issue fleet company-ca proxy"
    ));
    terminal.run("member west 9001; member east 9002; export KUBECONFIG=.tombolo/kubeconfig");
    terminal.until(
        "! tombolo up --tls-cert-file hub.crt --tls-private-key-file fleet.key",
        &["the key is not the certificate's"],
    );

    // The agent has pinned the generated CA for the name that the new certificate has too.
    let both = "tombolo up --without search,pools --tls-san hub.example.com --tls-cert-file hub.crt --tls-private-key-file hub.key &";
    terminal.until(both, &["kubeconfig:"]);
    terminal.run("HUB=$!; tombolo join --name west --parent-url https://hub.example.com:8443 >west.yaml");
    terminal.until("cat west.out east.out | grep -c kubeconfig:", &["2"]);
    terminal.run("agent west --tls-min-version 1.3");
    terminal.until(
        "tombolo status",
        &["remove it from --tls-san", "west: --tls-min-version \"1.3\""],
    );
    terminal.run("kill $AGENT; wait $AGENT");
    terminal.follow(PAGE, "## Hand your CA to the agents", &[]);
    terminal.until("tombolo clusters", &["Missing"]);
    terminal.run("agent west");
    terminal.follow(PAGE, "## Wait until all have it", &[]);
    terminal.run("kill $HUB; wait $HUB");
    terminal.follow(PAGE, "## Switch the hub", &[]);
    terminal.until("reach west && served && ! served -tls1_2", &["first"]);

    terminal.run("kubectl --kubeconfig door get configmaps -w >watched &");
    terminal.run("echo broken >hub.key");
    terminal.until(
        "tombolo status; served",
        &["the previous pair is still served", "first"],
    );
    terminal.run("issue hub company-ca second");
    terminal.until("served && tombolo status", &["second", "No problems"]);
    terminal.run("kubectl --kubeconfig door create configmap later");
    terminal.until("cat watched", &["later"]);

    behind_nginx(terminal);
}

fn behind_nginx(terminal: &mut Terminal) {
    let page = fs::read_to_string(checkout().join(PAGE)).unwrap();
    let server = blocks(&page).find(|it| it.0 == "nginx").unwrap().1;
    let folders = String::from_iter(
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path .;")),
    );
    let config = format!(
        "user root; daemon off; pid nginx.pid; events {{}} http {{ access_log off; {folders}\n{server} }}"
    );
    fs::write(terminal.home.join("nginx.conf"), config).unwrap();
    terminal.run("PATH=$PATH:/usr/sbin; nginx -p $PWD -c nginx.conf -e stderr &");
    terminal.until(
        "curl -sS --cacert company-ca.crt https://fleet.example.com/livez",
        &["ok"],
    );
    let join = "! tombolo join --name east --parent-url https://fleet.example.com";
    terminal.until(
        &format!("{join} 2>&1 | {{ ! grep -v -e --tls-san; }}"),
        &["with --parent-ca"],
    );
    terminal.until(
        &format!("{join} --parent-ca hub.key"),
        &["not a complete PEM certificate"],
    );
    terminal.follow(PAGE, "## Put a proxy in front", &[]);
    terminal.run("agent east");
    terminal.run("head -c 900000 /dev/zero | tr '\\0' x >large && kubectl create configmap large --from-file large --dry-run=client -o yaml | tombolo apply -f - --subscription large --to-all");
    terminal.until(
        "kubectl --kubeconfig east/kubeconfig get configmap large && reach east",
        &[],
    );
    terminal.run("kubectl --kubeconfig door config set-cluster east --embed-certs --certificate-authority company-ca.crt && sed -i s/127.0.0.1:8443/fleet.example.com/ door");
    terminal.run("kubectl --kubeconfig door get configmaps -w >proxied &");
    terminal.run("kubectl --kubeconfig door create configmap later --from-file large");
    terminal.until("cat proxied", &["later"]);
}
