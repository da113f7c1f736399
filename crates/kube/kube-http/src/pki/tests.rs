use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use clock::disk::{DiskFile, SimDisk};

use super::*;

/// An in-memory directory that can fail from the n-th write on.
#[derive(Debug, Default, Clone)]
struct MemoryDisk {
    files: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
    writes_left: Arc<Mutex<Option<usize>>>,
}

impl MemoryDisk {
    fn count_write(&self) -> io::Result<()> {
        let mut remaining = self.writes_left.lock().unwrap();
        match remaining.as_mut() {
            Some(0) => Err(io::Error::other("simulated power loss")),
            Some(remaining) => {
                *remaining -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }
}

#[derive(Debug)]
struct MemoryFile {
    disk: MemoryDisk,
    name: String,
}

impl DiskFile for MemoryFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.count_write()?;
        let mut files = self.disk.files.lock().unwrap();
        let file = files.entry(self.name.clone()).or_default();
        file.truncate(usize::try_from(offset).unwrap());
        file.extend_from_slice(bytes);
        Ok(())
    }
    fn reserve(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn truncate(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Disk for MemoryDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.files.lock().unwrap().keys().cloned().collect())
    }
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let files = self.files.lock().unwrap();
        files
            .get(name)
            .cloned()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }
    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.count_write()?;
        self.files.lock().unwrap().insert(name.to_owned(), Vec::new());
        Ok(Box::new(MemoryFile {
            disk: self.clone(),
            name: name.to_owned(),
        }))
    }
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(MemoryFile {
            disk: self.clone(),
            name: name.to_owned(),
        }))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.count_write()?;
        let mut files = self.files.lock().unwrap();
        let bytes = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), bytes);
        Ok(())
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.files.lock().unwrap().remove(name);
        Ok(())
    }
    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }
}

const NOW: i64 = 1_800_000_000;

#[test]
fn creates_once_and_then_loads() {
    let disk = MemoryDisk::default();
    let (env, _) = Env::with_manual_clock(NOW);
    let names = vec!["hub.example.com".to_owned(), "10.1.2.3".to_owned()];
    let first = Pki::load_or_create(&disk, &names, &env).unwrap();
    let files = disk.files.lock().unwrap().clone();
    let second = Pki::load_or_create(&disk, &names, &env).unwrap();
    assert_eq!(
        *disk.files.lock().unwrap(),
        files,
        "a second start writes nothing"
    );
    assert_eq!(first.serving.certificate_pem, second.serving.certificate_pem);
    assert_eq!(first.service_account_key, second.service_account_key);
    assert!(!format!("{first:?}").contains("PRIVATE"), "keys are not logged");
}

#[test]
fn renews_leaves_on_expiry_or_new_names_and_keeps_keys() {
    let disk = MemoryDisk::default();
    let (env, clock) = Env::with_manual_clock(NOW);
    let first = Pki::load_or_create(&disk, &[], &env).unwrap();
    let with_new_name = Pki::load_or_create(&disk, &["new.example.com".to_owned()], &env).unwrap();
    assert_ne!(
        first.serving.certificate_pem,
        with_new_name.serving.certificate_pem
    );
    assert_eq!(first.serving.key_pem, with_new_name.serving.key_pem);
    assert_eq!(first.admin.certificate_pem, with_new_name.admin.certificate_pem);
    *clock.0.lock().unwrap() = with_new_name.renewal_at() + SignedDuration::from_secs(1);
    let renewed = Pki::load_or_create(&disk, &[], &env).unwrap();
    assert_ne!(first.admin.certificate_pem, renewed.admin.certificate_pem);
    assert_eq!(
        first.ca.certificate_pem(),
        renewed.ca.certificate_pem(),
        "the CA is unchanged"
    );
}

#[test]
fn completes_a_directory_after_a_crash_at_any_write() {
    let (env, _) = Env::with_manual_clock(NOW);
    for writes_before_crash in 0..40 {
        let disk = MemoryDisk::default();
        *disk.writes_left.lock().unwrap() = Some(writes_before_crash);
        let crashed = Pki::load_or_create(&disk, &[], &env).is_err();
        *disk.writes_left.lock().unwrap() = None;
        Pki::load_or_create(&disk, &[], &env).unwrap();
        if !crashed {
            assert!(writes_before_crash > 20);
            return;
        }
    }
    panic!("forty writes should be enough");
}

fn ca_set(pem: &str) -> std::collections::BTreeSet<Vec<u8>> {
    let all = tls::certificates(pem).unwrap();
    all.iter().map(|der| der.to_vec()).collect()
}

#[test]
fn ca_rotation_survives_a_crash_at_any_write() {
    let (env, _) = Env::with_manual_clock(NOW);
    let steps = [Step::Announce, Step::Promote, Step::Retire];
    let mut crashes = 0;
    for step in steps {
        for writes_before_crash in 0.. {
            let disk = MemoryDisk::default();
            let load = || Pki::load_or_create(&disk, &[], &env).unwrap();
            let mut before = load();
            for earlier in steps.into_iter().take_while(|it| *it != step) {
                assert_eq!(Pki::rotate_ca(&disk, &env).unwrap(), earlier);
                before = load();
            }
            assert_eq!(before.next_step.0, step);
            *disk.writes_left.lock().unwrap() = Some(writes_before_crash);
            let crashed = Pki::rotate_ca(&disk, &env).is_err();
            *disk.writes_left.lock().unwrap() = None;
            let mut after = load();
            if after.next_step.0 == step {
                // The step had no effect, so repeat it.
                assert!(crashed);
                assert_eq!(ca_set(&after.trusted_pem), ca_set(&before.trusted_pem));
                assert_eq!(Pki::rotate_ca(&disk, &env).unwrap(), step);
                after = load();
            }
            assert_eq!(
                after.next_step,
                rotation::next(match step {
                    Step::Announce => Phase::Announced { since: env.now() },
                    Step::Promote => Phase::Promoted { since: env.now() },
                    Step::Retire => Phase::Single {
                        expires: after.ca.not_after()
                    },
                })
            );
            let (old, new) = (ca_set(&before.trusted_pem), ca_set(&after.trusted_pem));
            let expected = match step {
                Step::Announce => old.is_subset(&new) && new.len() == 2,
                Step::Promote => old == new && new.len() == 2,
                Step::Retire => new.is_subset(&old) && new.len() == 1,
            };
            assert!(expected, "{step:?}, crash {writes_before_crash}");
            let same = before.ca.certificate_pem() == after.ca.certificate_pem();
            assert_eq!(same, step != Step::Promote);
            let same = before.serving.certificate_pem == after.serving.certificate_pem;
            assert_eq!(same, step != Step::Promote);
            assert!(!disk.list().unwrap().iter().any(|name| name == "ca-next.key") || step == Step::Announce);
            if !crashed {
                break;
            }
            crashes += 1;
        }
    }
    assert!(crashes >= 10, "{crashes}");
}

#[test]
fn an_overdue_ca_is_reissued_with_its_key() {
    let disk = MemoryDisk::default();
    let (env, clock) = Env::with_manual_clock(NOW);
    let first = Pki::load_or_create(&disk, &[], &env).unwrap();
    *clock.0.lock().unwrap() += CA_LIFETIME - SignedDuration::from_hours(24);
    let late = Pki::load_or_create(&disk, &[], &env).unwrap();
    assert_ne!(first.ca.certificate_pem(), late.ca.certificate_pem());
    assert_eq!(first.ca.key_pem(), late.ca.key_pem());
}

#[test]
fn never_replaces_a_corrupt_key() {
    let disk = MemoryDisk::default();
    let (env, _) = Env::with_manual_clock(NOW);
    Pki::load_or_create(&disk, &[], &env).unwrap();
    disk.files
        .lock()
        .unwrap()
        .insert("ca.key".to_owned(), b"rubbish".to_vec());
    let error = Pki::load_or_create(&disk, &[], &env).unwrap_err();
    assert!(
        matches!(&error, PkiError::Corrupt { file, .. } if file == "ca.key"),
        "{error}"
    );
    disk.remove("ca.key").unwrap();
    let error = Pki::load_or_create(&disk, &[], &env).unwrap_err();
    assert!(error.to_string().contains("missing"), "{error}");
}

#[test]
fn writes_a_kubeconfig_that_is_yaml() {
    let (env, _) = Env::with_manual_clock(NOW);
    let pki = Pki::ephemeral(&[], &env).unwrap();
    let text = pki
        .admin_kubeconfig("tombolo", "https://127.0.0.1:8443")
        .to_text();
    let value = codec::yaml::parse(&text).unwrap().remove(0);
    assert_eq!(value["current-context"], "tombolo");
    assert_eq!(
        value["clusters"][0]["cluster"]["server"],
        "https://127.0.0.1:8443"
    );
    assert_eq!(value["contexts"][0]["context"]["user"], "admin");
    assert!(value["users"][0]["user"]["client-key-data"].is_string());
}

#[test]
fn renews_every_certificate_on_a_full_disk_without_leaving_temporary_files() {
    let disk = SimDisk::new(1);
    Pki::load_or_create(&disk, &[], &Env::with_manual_clock(NOW).0).unwrap();
    let files = disk.list().unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    for age in [LEAF_LIFETIME, CA_LIFETIME] {
        let (env, _) = Env::with_manual_clock(NOW + age.as_secs());
        let pki = Pki::load_or_create(&disk, &[], &env).unwrap();
        assert!(pki.renewal_at() > env.now() && pki.ca.not_after() > env.now());
        assert_eq!(disk.list().unwrap(), files);
    }
}
