//! The root modules of the server, and of the two large crates below it, form layers. Each `lib.rs` lists them from the top.

use std::fs;
use std::path::Path;

/// The code of a file or directory, without comments and unit tests.
fn code(path: &Path) -> String {
    let name = path.file_stem().unwrap().to_str().unwrap();
    if name.ends_with("tests") || name == "testing" {
        return String::new();
    }
    if let Ok(entries) = fs::read_dir(path) {
        return entries.map(|entry| code(&entry.unwrap().path())).collect();
    }
    let source = fs::read_to_string(path.with_extension("rs")).unwrap_or_default();
    let lines = source.lines().take_while(|line| *line != "mod tests {");
    lines
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect()
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|character: char| !character.is_alphanumeric() && character != '_')
        .filter(|word| !word.is_empty())
}

/// The layer that defines a name of the crate's root: a module, or an item that `lib.rs` re-exports.
fn layer_of<'r>(root: &'r str, layers: &[&str], name: &'r str) -> Option<&'r str> {
    if layers.contains(&name) {
        return Some(name);
    }
    let mut exports = root
        .split("\npub use ")
        .skip(1)
        .filter_map(|rest| rest.split(';').next());
    words(exports.find(|export| words(export).any(|word| word == name))?).next()
}

fn assert_layered(sources: &str) {
    let root = fs::read_to_string(Path::new(sources).join("lib.rs")).unwrap();
    let layers: Vec<_> = root
        .lines()
        .filter_map(|line| line.strip_prefix("//! - ")?.split('`').nth(1))
        .collect();
    let modules = root
        .lines()
        .filter(|line| line.contains("mod ") && line.ends_with(';') && *line != "mod fuzz;");
    assert_eq!(layers.len(), modules.count(), "lib.rs must list every module");
    for (position, layer) in layers.iter().enumerate() {
        let code = code(&Path::new(sources).join(layer));
        assert!(!code.is_empty(), "{layer} has no code");
        for path in code.split("crate::").skip(1) {
            let names = match path.strip_prefix('{') {
                Some(group) => group.split(';').next().unwrap().split(',').collect(),
                None => vec![path],
            };
            for name in names.into_iter().filter_map(|name| words(name.trim()).next()) {
                let is_higher =
                    layer_of(&root, &layers, name).is_some_and(|other| layers[..position].contains(&other));
                assert!(!is_higher, "{layer} imports {name}, which is in a higher layer");
            }
        }
    }
}

#[test]
fn server_modules_import_only_lower_layers() {
    assert_layered("src");
}

#[test]
fn storage_modules_import_only_lower_layers() {
    assert_layered("../storage/src");
}

#[test]
fn consensus_modules_import_only_lower_layers() {
    assert_layered("../cluster/consensus/src");
}
