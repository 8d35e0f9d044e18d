//! Prepares PostgreSQL's data directory, and the command that starts the server.

use std::fs;
use std::net::SocketAddr;
#[cfg(unix)]
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use super::server::data_dir;
use super::service::{give_to_server, unprivileged};

/// `initdb` takes ten times as long as a copy of its output, and longer than most tests.
static NEW_DATA_DIRECTORY: LazyLock<Image> = LazyLock::new(|| {
    let dir = data_dir();
    let mut init = program("initdb", dir.path());
    init.args([
        "--username=postgres",
        "--auth=trust",
        "--no-locale",
        "--encoding=UTF8",
        "--no-sync",
    ]);
    assert!(init.stdout(Stdio::null()).status().expect("initdb runs").success());
    Image::read(dir.path())
});

/// Creates a database in `dir`, or clones `primary`, unless it has one. Returns the server's command.
///
/// All servers of one test process have the same system identifier.
pub fn command(dir: &Path, port: u16, primary: Option<SocketAddr>) -> Command {
    if !dir.join("PG_VERSION").exists() {
        // The server rejects a data directory that other users can read.
        #[cfg(unix)]
        fs::set_permissions(dir, PermissionsExt::from_mode(0o700))
            .expect("chmod the data directory");
        match primary {
            Some(primary) => clone_server(primary, dir),
            None => NEW_DATA_DIRECTORY.write(dir),
        }
    }
    let mut command = program("postgres", dir);
    command.args(["-p", &port.to_string(), "-h", "127.0.0.1"]);
    command.args(["-k", "", "-F", "-N", "200"]);
    command
}

fn clone_server(primary: SocketAddr, dir: &Path) {
    let mut clone = program("pg_basebackup", dir);
    clone.args(["--write-recovery-conf", "--no-sync", "--checkpoint=fast"]);
    clone.arg(format!("--dbname=postgres://postgres@{primary}"));
    assert!(clone.status().expect("pg_basebackup runs").success());
}

fn program(name: &str, dir: &Path) -> Command {
    // Debian installs the binaries in a directory per version, outside `PATH`.
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let programs = versions.map(|version| version.path().join("bin").join(name));
    let newest = programs.filter(|path| path.exists()).max();
    let mut command = Command::new(newest.unwrap_or_else(|| name.into()));
    command.env("LC_ALL", "C").arg("-D").arg(dir);
    unprivileged(command, dir)
}

/// A copy of a file or directory. It is in memory, because nothing would delete the files of a `static`.
enum Image {
    File(Vec<u8>),
    Directory(Vec<(PathBuf, Self)>),
}

impl Image {
    fn read(path: &Path) -> Self {
        if path.is_file() {
            return Self::File(fs::read(path).expect("read a file"));
        }
        let entries = fs::read_dir(path).expect("list a directory").map(|entry| {
            let entry = entry.expect("list a directory");
            (entry.file_name().into(), Self::read(&entry.path()))
        });
        Self::Directory(entries.collect())
    }

    fn write(&self, path: &Path) {
        match self {
            Self::File(content) => fs::write(path, content).expect("write a file"),
            Self::Directory(entries) => {
                fs::create_dir_all(path).expect("create a directory");
                for (name, image) in entries {
                    image.write(&path.join(name));
                }
            }
        }
        give_to_server(path);
    }
}
