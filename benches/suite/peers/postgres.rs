//! PostgreSQL with two synchronous standbys, of which one confirms, and the tables for the loads of entities.

use super::client::Work;
use crate::Outcome;
use crate::node::{Process, address, until};
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const HOSTS: [u8; 3] = [101, 102, 103];
const PORT: u16 = 5433;
/// The server refuses to run as root.
const NOBODY: u32 = 65534;

const TABLES: &str = "
    create function letters(n bigint) returns text
        return translate(left(encode(sha512(n::text::bytea), 'hex'), 100), '0123456789', 'ghijklmnop');
    create table log (owner text, n bigserial, value text);
    insert into log (owner, value) select 'million', letters(n) from generate_series(1, 1000000) n;
    create table map as select owner, n - 1 as n, value from log;
    create table notes as select 'k' || to_char(n, 'fm0000000') as key, left(value, 16) as start, value from map;
    alter table log add primary key (owner, n);
    alter table map add primary key (owner, n);
    alter table notes add primary key (key);
    create index on notes (start, key);";

/// Its parameters are the key and the value of the load.
pub fn statement(work: Work) -> &'static str {
    match work {
        Work::List(_, "append") => "insert into log (owner, value) values ('million', $2)",
        Work::List(..) => {
            "insert into map values ('million', abs(hashtext($2) % 1000000), $2) \
             on conflict (owner, n) do update set value = $2"
        }
        Work::IndexPage => {
            "select key, start from notes where start >= left($2, 16) order by start, key limit 50"
        }
        _ => "update notes set start = left($2, 16), value = $2 where key = $1",
    }
}

fn run(mut command: Command) -> Outcome<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("cannot start {program}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout)?),
        false => Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr)).into()),
    }
}

/// The first is the primary. Each has the directory that is named as its address.
pub fn start(directory: &Path) -> Outcome<Vec<Process>> {
    std::fs::create_dir_all(directory)?;
    let user = (directory.metadata()?.uid() == 0).then_some(NOBODY);
    chown(directory, user, user)?;

    let hosts = HOSTS.map(|host| address(host, PORT).ip().to_string());
    let command = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(program);
        command.args(arguments).current_dir(directory);
        command.env("PGHOST", &hosts[0]).env("PGPORT", PORT.to_string()).env("PGUSER", "postgres");
        user.map(|user| command.uid(user).gid(user));
        command
    };
    let serve = |at: usize| {
        let server = command("postgres", &["-D", &hosts[at], "-h", &hosts[at], "-k", ""]);
        Process::other(server, address(HOSTS[at], PORT))
    };
    let sql = |text| run(command("psql", &["-XAtc", text]));

    run(command("initdb", &["-D", &hosts[0], "-U", "postgres", "-A", "trust", "--locale=C"]))?;
    let mut servers = vec![serve(0)?];
    until("PostgreSQL answers", Duration::from_millis(100), || sql("select").is_ok())?;
    sql(TABLES)?;
    sql("vacuum (freeze, analyze)")?;

    for at in [1, 2] {
        run(command("pg_basebackup", &["-D", &hosts[at], "-R", "--checkpoint=fast"]))?;
        servers.push(serve(at)?);
    }
    sql("alter system set synchronous_standby_names = 'any 1 (*)'")?;
    sql("select pg_reload_conf()")?;
    let standbys = || sql("select count(*) from pg_stat_replication where sync_state = 'quorum'");
    until("both standbys confirm", Duration::from_millis(100), || {
        standbys().is_ok_and(|it| it.trim() == "2")
    })?;
    Ok(servers)
}
