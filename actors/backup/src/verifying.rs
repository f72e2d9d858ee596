//! `backup --verify`: reads all files, and says what can be restored.

use super::archive::inspection::Depth;
use super::archive::{Archive, Base};
use super::files::{Directory, Manifest};
use super::storage::{Place, is_unavailable};
use super::{describe, summary, warn, warn_of_missing};
use ringwork_server::command::client::{CliError, json_line, write_line};
use ringwork_server::command::progress::Progress;
use serde_json::json;
use std::io::Write;

/// `None` for a backup that has no files yet.
fn check_backup(
    directory: &Directory,
    number: u32,
    intact: &[Manifest],
) -> Result<Option<Manifest>, CliError> {
    let Some(manifest) = directory.manifest_if_begun(number)? else { return Ok(None) };
    if manifest.is_finished {
        directory.chain(number)?;
    }
    directory.verify(&manifest, |_| true, &mut Progress::new())?;

    match manifest.base.filter(|base| intact.iter().all(|earlier| earlier.number != *base)) {
        Some(base) => {
            Err(CliError::Failed(format!("backup {number} cannot be restored without backup {base}")))
        }
        None => Ok(Some(manifest)),
    }
}

/// Marks the damage in the head. Damage that the service knows, and has answered with an intact full backup, is only a
/// warning: it stays until it expires, and must not hide new damage for so long.
fn check_archive(
    directory: &Directory,
    archive: &mut Archive,
    errors: &mut Vec<String>,
) -> Result<(), CliError> {
    errors.extend(archive.damaged_heads()?);
    let findings: Vec<_> = archive
        .head
        .bases()
        .map(|base| archive.inspect(directory, base, Depth::Contents))
        .collect::<Result<_, _>>()?;
    let has_resumed = findings.last().is_some_and(|newest| newest.causes.is_empty());

    // The service may have removed old files meanwhile.
    let mut later = archive.clone();
    later.refresh()?;

    for found in findings {
        let Some(base) = archive.head.base_mut(found.backup) else { continue };
        base.damage = found.damage;
        match later.head.base_mut(found.backup) {
            Some(known) if has_resumed && known.damage == found.damage => {
                found.causes.iter().for_each(|cause| warn(cause))
            }
            Some(_) => errors.extend(found.causes),
            None => {}
        }
    }

    if !errors.is_empty() || archive.head.covered().is_empty() {
        errors.push(archive.head.describe());
    }
    Ok(())
}

pub(super) fn verify(root: &Place, in_json: bool, output: &mut dyn Write) -> Result<(), CliError> {
    let directory = Directory::open(root)?;
    let mut errors = Vec::new();
    let mut archive = Archive::open(root).map_err(|error| errors.push(error.to_string())).ok().flatten();

    // A later full backup may be intact although an earlier one is not.
    let mut intact = Vec::new();
    for number in directory.numbers()? {
        match check_backup(&directory, number, &intact) {
            Ok(Some(manifest)) if !in_json => {
                write_line(output, &format!("{}; all files are intact", describe(&manifest)))?;
                warn_of_missing(&manifest.missing);
                intact.push(manifest);
            }
            Ok(manifest) => intact.extend(manifest),
            Err(error) if is_unavailable(&error) => return Err(error),
            // It is reported below, if the archive needs this backup.
            Err(_) if archive.is_some() => {}
            Err(error) => errors.push(error.to_string()),
        }
    }

    match &mut archive {
        Some(archive) => check_archive(&directory, archive, &mut errors)?,
        None if errors.is_empty() && intact.iter().all(|it| !it.is_finished) => {
            return Err(directory.has_none());
        }
        None => {}
    }
    let is_of_archive = |backup: &Manifest| archive.as_ref().is_some_and(|it| it.head.is_of(&backup.cluster));
    if intact.windows(2).any(|pair| pair[0].cluster != pair[1].cluster) && !intact.iter().all(is_of_archive) {
        warn(&format!("{root} has backups of several clusters; --list shows whose each one is"));
    }
    if !errors.is_empty() {
        errors.dedup();
        return Err(CliError::Failed(errors.join("\n")));
    }

    let mut report = json!({ "backups": Vec::from_iter(intact.iter().map(summary)) });
    if let Some(Archive { head, .. }) = &archive {
        report["archive"] = json!(head.covered());
        if !in_json {
            let files =
                if head.bases().all(Base::is_intact) { "all files" } else { "the files for these times" };
            write_line(output, &format!("{}; {files} are intact", head.describe()))?;
        }
    }
    if in_json { write_line(output, &json_line(&report)) } else { Ok(()) }
}
