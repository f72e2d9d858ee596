//! `include_folder!`. Unlike the crates for this, it takes a path beside the source file, as `include_bytes!` does.

use proc_macro2::TokenStream;
use quote::quote;
use std::io;
use std::path::Path;
use syn::{Error, LitStr, Result};

/// Adds the names of the files below a directory. Hidden ones may have secrets.
fn walk(directory: &Path, prefix: &str, names: &mut Vec<String>) -> io::Result<()> {
    for entry in directory.read_dir()? {
        let entry = entry?;
        let name = entry
            .file_name()
            .into_string()
            .map_err(|name| io::Error::other(format!("{name:?} is not UTF-8")))?;
        if name.starts_with('.') && name != ".well-known" || name == "node_modules" {
            continue;
        }

        match entry.path().metadata()?.is_dir() {
            true => walk(&entry.path(), &format!("{prefix}{name}/"), names)?,
            false => names.push(format!("{prefix}{name}")),
        }
    }
    Ok(())
}

pub(crate) fn expand(path: LitStr) -> Result<TokenStream> {
    // Editors expand macros without a file.
    let Some(source) = path.span().unwrap().local_file() else { return Ok(quote!(&[])) };
    let (directory, mut names) = (source.with_file_name(path.value()), Vec::new());
    walk(&directory, "", &mut names)
        .map_err(|error| Error::new(path.span(), format!("{}: {error}", directory.display())))?;
    names.sort();

    let paths = names.iter().map(|name| format!("{}/{name}", path.value()));
    Ok(quote!(&[#((#names, ::core::include_bytes!(#paths).as_slice())),*]))
}
