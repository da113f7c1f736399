//! Database servers on loopback, run by the scripts in `tests/realkube`. It is a development dependency only.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, OnceLock};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Engine {
    Postgres,
    /// MariaDB, or the server that `TOMBOLO_MYSQLD` names.
    Mysql,
}

impl Engine {
    /// The engine's `type` in a storage configuration.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Mysql => "mysql",
        }
    }

    fn script(self) -> String {
        format!(
            "{}/../../../tests/realkube/{}.sh",
            env!("CARGO_MANIFEST_DIR"),
            self.name()
        )
    }

    fn run(self, arguments: &[&str]) -> Output {
        Command::new("bash")
            .arg(self.script())
            .args(arguments)
            .output()
            .expect("bash runs")
    }

    /// Whether the engine is installed; if not, the caller skips its test.
    pub(crate) fn is_installed(self) -> bool {
        if !testkit::requires(&["bash"]) {
            return false;
        }
        let is_found = self.run(&["find"]).status.success();
        if !is_found {
            testkit::skip(&format!("needs `tests/realkube/{}.sh install`", self.name()));
        }
        is_found
    }
}

/// A server, which is killed and deleted when this is dropped or the process ends.
#[derive(Debug)]
pub(crate) struct DatabaseServer {
    engine: Engine,
    /// The server's port on 127.0.0.1.
    pub(crate) port: u16,
    /// The data directory.
    pub(crate) folder: PathBuf,
    /// Cleans up when its standard input closes.
    cleanup_process: Child,
}

impl DatabaseServer {
    /// The server that the tests of this process share.
    pub(crate) fn shared(engine: Engine) -> Option<Arc<Self>> {
        static SHARED: [OnceLock<Option<Arc<DatabaseServer>>>; 2] = [const { OnceLock::new() }; 2];
        SHARED[engine as usize]
            .get_or_init(|| Self::start(engine, |_| ()).map(Arc::new))
            .clone()
    }

    /// Starts a server after calling `prepare` on its data directory; `None` unless it [is
    /// installed](Engine::is_installed).
    ///
    /// # Panics
    /// If the server does not start.
    pub(crate) fn start(engine: Engine, prepare: impl FnOnce(&Path)) -> Option<Self> {
        if !engine.is_installed() {
            return None;
        }
        let mktemp = Command::new("mktemp").arg("-d").output().expect("mktemp runs");
        assert!(mktemp.status.success(), "{mktemp:?}");
        let folder = PathBuf::from(String::from_utf8_lossy(&mktemp.stdout).trim());
        let cleanup_process = Command::new("bash")
            .args([
                "-c",
                r#"trap '' INT; cat; bash "$0" crash 0 "$1"; rm -rf "$1""#,
                &engine.script(),
            ])
            .arg(&folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("bash runs");
        prepare(&folder);
        let mut server = Self {
            engine,
            port: 0,
            folder,
            cleanup_process,
        };
        // Another process may take the port before the server does.
        for _ in 0..3 {
            let free = std::net::TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr());
            server.port = free.expect("loopback has a free port").port();
            if server.run(&["up"]).status.success() {
                return Some(server);
            }
        }
        panic!("{engine:?} does not start: {:?}", server.run(&["up"]));
    }

    /// Runs a command of the server's control script, such as `up` or `crash`, with its arguments.
    pub(crate) fn run(&self, command: &[&str]) -> Output {
        let (port, folder) = (self.port.to_string(), self.folder.to_string_lossy());
        self.engine
            .run(&[&command[..1], &[&port, &folder], &command[1..]].concat())
    }

    /// Runs SQL as the administrator of a MySQL server, and returns the rows.
    ///
    /// # Panics
    /// If the SQL fails.
    pub(crate) fn sql(&self, text: &str) -> String {
        let output = self.run(&["sql", text]);
        assert!(output.status.success(), "{text}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// The storage configuration for one of its databases, in JSON.
    pub(crate) fn config(&self, database: &str) -> String {
        let account = match self.engine {
            Engine::Postgres => "postgres",
            Engine::Mysql => "tombolo",
        };
        format!(
            r#"{{"type": "{}", "host": "127.0.0.1", "port": {}, "user": "{account}", "password": "{account}", "database": "{database}"}}"#,
            self.engine.name(),
            self.port
        )
    }

    /// Creates a database, and returns its [configuration](Self::config).
    ///
    /// # Panics
    /// If the database cannot be created.
    pub(crate) async fn create(&self, database: &str) -> String {
        let create = format!("CREATE DATABASE {database}");
        match self.engine {
            Engine::Postgres => self.execute("postgres", &(create + " TEMPLATE template0")).await,
            Engine::Mysql => drop(self.sql(&create)),
        }
        self.config(database)
    }

    /// Runs SQL in one of its databases.
    ///
    /// # Panics
    /// If the SQL fails.
    pub(crate) async fn execute(&self, database: &str, text: &str) {
        match self.engine {
            Engine::Postgres => {
                let url = format!("postgres://postgres:postgres@127.0.0.1:{}/{database}", self.port);
                let connected = tokio_postgres::connect(&url, tokio_postgres::NoTls).await;
                let (client, connection) = connected.expect("PostgreSQL accepts the connection");
                tokio::spawn(connection);
                client.batch_execute(text).await.expect("the SQL is valid");
            }
            Engine::Mysql => drop(self.sql(&format!("USE {database}; {text}"))),
        }
    }
}

impl Drop for DatabaseServer {
    fn drop(&mut self) {
        // Waiting closes the standard input.
        drop(self.cleanup_process.wait());
    }
}
