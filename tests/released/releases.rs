//! Reads releases.txt for the tests that open stored samples.

/// The commit `first` and those of all later releases, oldest first.
pub(crate) fn releases_since(first: &str) -> Vec<&'static str> {
    let lines = include_str!("releases.txt").lines().filter(|line| !line.starts_with('#'));
    let commits = lines.filter_map(|line| line.split_whitespace().nth(1));

    let releases: Vec<&'static str> = commits.skip_while(|commit| *commit != first).collect();
    assert!(!releases.is_empty(), "releases.txt does not list {first}");
    releases
}
