//! Checks the links in the manual, its index, and the pages that the code and the configuration files name.

use std::fs;
use std::path::Path;

const INDEX: &str = "docs/README.md";

/// Paths are relative to the repository, in which Cargo runs the tests.
pub fn files_below(directory: &str) -> Vec<String> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path().display().to_string());
    paths.flat_map(|path| if Path::new(&path).is_dir() { files_below(&path) } else { vec![path] }).collect()
}

fn pages() -> impl Iterator<Item = String> {
    files_below("docs").into_iter().filter(|name| name.ends_with(".md"))
}

/// The text without its code blocks.
fn prose(page: impl AsRef<Path>) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

/// Those within the repository.
fn links(page: &str) -> Vec<String> {
    let text = prose(page);
    let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    links.filter(|link| !link.contains("://")).map(String::from).collect()
}

/// Whether a Markdown file has a heading with this GitHub-style anchor.
fn has_heading(file: &Path, anchor: &str) -> bool {
    prose(file).lines().filter(|line| line.starts_with('#')).any(|heading| {
        let slug = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        slug.chars().filter(|&c| c.is_alphanumeric() || "-_".contains(c)).eq(anchor.chars())
    })
}

#[test]
fn every_link_has_a_target() {
    let mut broken = vec![];
    for page in pages().chain(["README.md".into(), "CHANGELOG.md".into()]) {
        for link in links(&page) {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if file.is_empty() { page.clone().into() } else { Path::new(&page).with_file_name(file) };
            if !target.exists() || !anchor.is_empty() && !has_heading(&target, anchor) {
                broken.push(format!("{page}: {link}"));
            }
        }
    }
    assert_eq!(broken, [""; 0]);
}

#[test]
fn the_index_lists_every_page() {
    assert!(links("README.md").contains(&INDEX.into()));
    let listed = Vec::from_iter(links(INDEX).iter().map(|link| format!("docs/{link}")));
    let unlisted = pages().filter(|page| page != INDEX && !listed.contains(page));
    assert_eq!(Vec::from_iter(unlisted), [""; 0]);
}

#[test]
fn every_page_that_a_program_names_exists() {
    let mut named = vec![];
    for file in [files_below("src"), files_below("config")].concat() {
        let text = String::from_utf8_lossy(&fs::read(file).unwrap()).into_owned();
        let paths = text.split("docs/").skip(1).filter_map(|rest| Some(rest.split_once(".md")?.0));
        named.extend(paths.filter(|path| !path.contains(char::is_whitespace)).map(|path| format!("docs/{path}.md")));
    }
    assert!(named.len() > 10, "the search found only {named:?}");
    named.retain(|page| !Path::new(page).exists());
    assert_eq!(named, [""; 0]);
}

#[test]
fn the_manual_lists_the_commands_of_kv_cli() {
    let help = std::process::Command::new(kv_test_support::programs::built("kv-cli")).arg("-h").output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    let commands = help.split_once("Commands:\n").unwrap().1.split("\n\n").next().unwrap();
    let rows = include_str!("../../docs/reference/cli.md").lines().filter(|line| line.starts_with("| `"));
    let words = |text: &str| Vec::from_iter(text.replace(['|', '`'], " ").split_whitespace()).join(" ");
    assert_eq!(words(&String::from_iter(rows)), words(commands));
}
