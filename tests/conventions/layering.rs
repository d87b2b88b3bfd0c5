//! Checks the dependencies between the top-level modules.
//!
//! `src/README.md` gives each of these modules a *layer*. Someone who reads them from the lowest
//! layer up should not come across code that depends on a higher one. The compiler allows any
//! module of a crate to use any other, so these tests enforce the layering, by searching the source
//! for paths that begin with `crate::`. Comments, strings and tests are exempt.

#[allow(dead_code)]
#[path = "../common/sources.rs"]
mod sources;

use std::collections::BTreeMap;
use std::path::Path;

use sources::{
    find_files, is_test_file, leading_identifier, read, relative_path, strip_comments_and_tests,
    strip_strings,
};

/// A permitted import of a higher layer.
struct ForwardImport {
    from: &'static str,
    to: &'static str,
}

const FORWARD_IMPORTS: [ForwardImport; 4] = [
    // A node handles the requests of its peers.
    ForwardImport { from: "node", to: "peers" },
    // A node asks its Raft directly for what has no meaning in eventual mode.
    ForwardImport { from: "node", to: "consensus" },
    // The server's port also serves the web page.
    ForwardImport { from: "server", to: "web" },
    // The server executes the commands that run scripts.
    ForwardImport { from: "server", to: "lua" },
];

/// The modules that face users. They must go through `node` instead of importing [`STORAGE`].
const FACING_USERS: [&str; 5] = ["server", "client", "web", "lua", "tools"];

/// The modules that hold the data, in memory and on disk.
const STORAGE: [&str; 2] = ["store", "durability"];

/// The modules that may not import `node`, although they are in higher layers. A node is built from
/// them, and the simulations run their algorithms without one.
const RUN_WITHOUT_A_NODE: [&str; 3] = ["peers", "replication", "consensus"];

/// The exceptions to [`RUN_WITHOUT_A_NODE`]: the files that connect a replication mode to the node.
const NODE_ADAPTERS: [&str; 5] = [
    "replication/session.rs",
    "replication/transaction.rs",
    "replication/replicator.rs",
    "consensus/session.rs",
    "consensus/replicator.rs",
];

/// The module that may import only the [`FOUNDATION`], so that it can be read and run alone.
const STANDALONE: &str = "raft";

/// The entries of `src/` that may import anything.
const UNRESTRICTED: [&str; 5] = ["lib.rs", "main.rs", "cli", "compat", "book"];

/// The helpers and the constants, which every module may import.
const FOUNDATION: [&str; 2] = ["base", "config"];

/// The modules that can follow `crate::` in a path.
struct Layers {
    /// The modules, from the lowest layer to the highest.
    modules: Vec<String>,
}

impl Layers {
    /// Reads the layers from the map's tables, whose rows begin with a folder and its layer.
    fn from_map() -> Self {
        let mut modules_by_layer = BTreeMap::new();
        for line in read("src/README.md").lines() {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            if let ["", folder, layer, ..] = cells[..]
                && let Ok(layer) = layer.parse::<u32>()
            {
                let module = folder.trim_matches(['`', '/']).to_string();
                assert_eq!(modules_by_layer.insert(layer, module), None, "layer {layer} repeats");
            }
        }
        Layers { modules: modules_by_layer.into_values().collect() }
    }

    /// Returns how many layers are below a module, or `None` if the module has no layer.
    fn position(&self, module: &str) -> Option<usize> {
        self.modules.iter().position(|listed| listed == module)
    }

    /// Returns a message for each forbidden import in a file. `path` is relative to `src/`.
    fn find_violations(&self, path: &str, text: &str) -> Vec<String> {
        let module = path.split('/').next().unwrap();
        if UNRESTRICTED.contains(&module) || is_test_file(Path::new(path)) {
            return Vec::new();
        }
        if self.position(module).is_none() {
            return vec![format!("{path}: `{module}` has no layer in src/README.md")];
        }

        let code = strip_strings(&strip_comments_and_tests(text));
        let mut violations = Vec::new();
        for imported in imported_modules(&code) {
            let connects_a_mode = imported == "node" && NODE_ADAPTERS.contains(&path);
            if !connects_a_mode && !self.may_import(module, imported) {
                violations.push(format!("{path} may not import `{imported}`"));
            }
        }

        // Such a path could reach another module without being noticed by the search above.
        if code.contains("super::super") {
            violations.push(format!("{path} may not use `super::super`"));
        }
        violations
    }

    fn may_import(&self, from: &str, to: &str) -> bool {
        let bypasses_the_node = FACING_USERS.contains(&from) && STORAGE.contains(&to);
        let depends_on_the_node = RUN_WITHOUT_A_NODE.contains(&from) && to == "node";
        let is_not_standalone = from == STANDALONE && to != STANDALONE && !FOUNDATION.contains(&to);
        if bypasses_the_node || depends_on_the_node || is_not_standalone {
            return false;
        }

        let is_exception =
            FORWARD_IMPORTS.iter().any(|import| import.from == from && import.to == to);
        if is_exception {
            return true;
        }

        match (self.position(from), self.position(to)) {
            (Some(from_position), Some(to_position)) => to_position <= from_position,
            _ => false,
        }
    }
}

/// Returns the names of the modules that a file declares with `mod name;`.
fn declared_modules(path: &str) -> Vec<String> {
    let mut modules = Vec::new();

    for line in strip_comments_and_tests(&read(path)).lines() {
        if let Some((_, rest)) = line.split_once("mod ")
            && let Some(name) = rest.strip_suffix(';')
        {
            modules.push(name.to_string());
        }
    }
    modules
}

/// Returns the name after each `crate::`. For `crate::{…}`, this is an empty name, which is never
/// permitted, so that a list cannot hide an import.
fn imported_modules(code: &str) -> Vec<&str> {
    let names = code.split("crate::").skip(1).map(leading_identifier);

    // Any module may re-export its old names.
    names.filter(|name| *name != "compat").collect()
}

#[test]
fn each_module_imports_only_lower_layers() {
    let layers = Layers::from_map();

    let mut violations = Vec::new();
    for file in find_files("src", &[".rs"]) {
        let path = relative_path(&file);
        let path_in_src = path.strip_prefix("src/").unwrap();
        violations.extend(layers.find_violations(path_in_src, &read(&file)));
    }

    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn the_map_gives_every_module_a_layer() {
    let layers = Layers::from_map();

    let mut unlisted = declared_modules("src/lib.rs");
    unlisted.retain(|module| layers.position(module).is_none());

    assert_eq!(unlisted, ["book", "compat"]);
}

/// So a reader of any other folder can skip the tools.
#[test]
fn no_layer_may_import_the_tools() {
    let layers = Layers::from_map();

    for module in layers.modules.iter().filter(|module| *module != "tools") {
        assert!(!layers.may_import(module, "tools"), "`{module}` may import `tools`");
    }
}

#[test]
fn each_permitted_forward_import_is_needed() {
    let layers = Layers::from_map();

    for ForwardImport { from, to } in FORWARD_IMPORTS {
        let is_forward = layers.position(to).unwrap() > layers.position(from).unwrap();
        assert!(is_forward, "`{to}` comes before `{from}`, which needs no exception to import it");

        let files = find_files(format!("src/{from}"), &[".rs"]);
        let code: String = files.iter().map(|file| strip_comments_and_tests(&read(file))).collect();
        assert!(imported_modules(&code).contains(&to), "`{from}` no longer imports `{to}`");
    }
}

/// Counts the violations in a file of an imaginary crate with seven layers.
fn count_violations(path: &str, text: &str) -> usize {
    let modules = ["base", "store", "node", "raft", "peers", "consensus", "tools"];
    let layers = Layers { modules: modules.map(String::from).to_vec() };
    layers.find_violations(path, text).len()
}

#[test]
fn permitted_imports_are_not_reported() {
    let lower_layers = "use crate::node::Node;\nuse crate::base::error::Result;";
    assert_eq!(count_violations("tools/keys.rs", lower_layers), 0);
    assert_eq!(count_violations("consensus/session.rs", lower_layers), 0);

    let comment_and_test = "/// crate::node\n#[cfg(test)]\nmod tests {\nuse crate::node";
    assert_eq!(count_violations("store/scan.rs", comment_and_test), 0);
}

#[test]
fn a_note_is_no_import_and_hides_none() {
    let notes = [
        "f(); // See crate::node, or super::super.\n",
        "f(); // A 3.5\" disk, with all of src/*\n",
        "/* See\n/* also */ crate::node. */",
        r#"log::debug!("\"crate::node\" at http://{}", '"');"#,
        r##"log::debug!(r#"in "crate::node" \"#);"##,
    ];

    for note in notes {
        assert_eq!(count_violations("store/scan.rs", note), 0, "{note}");

        let note_and_import = format!("{note} use crate::node::Node;");
        assert_eq!(count_violations("store/scan.rs", &note_and_import), 1, "{note}");
    }
}

#[test]
fn only_the_test_module_itself_is_exempt() {
    let annotated = "#[cfg(test)] // A note.\n\nmod tests {\nuse crate::node::Node;";
    assert_eq!(count_violations("store/scan.rs", annotated), 0);

    let in_another_file = "#[cfg(test)]\nmod tests;\nuse crate::node::Node;";
    assert_eq!(count_violations("store/mod.rs", in_another_file), 1);
}

#[test]
fn forbidden_imports_are_reported() {
    // Imports of a higher layer: inside a function, in a list, and from `base`.
    assert_eq!(count_violations("node/mod.rs", "fn f() { crate::tools::start() }"), 1);
    assert_eq!(count_violations("node/mod.rs", "use crate::{\n    tools::Tools,\n};"), 1);
    assert_eq!(count_violations("base/error.rs", "use crate::store::Size;"), 1);

    // Imports of a lower layer that bypass the node, or make an algorithm depend on it.
    assert_eq!(count_violations("tools/keys.rs", "use crate::store::Size;"), 1);
    assert_eq!(count_violations("peers/link/status.rs", "use crate::node::Node;"), 1);
    assert_eq!(count_violations("consensus/driver.rs", "use crate::node::Node;"), 1);

    // A helper that is not imported by its real path.
    assert_eq!(count_violations("node/mod.rs", "use crate::error::Error;"), 1);

    // Any import by Raft, except from `base`.
    assert_eq!(count_violations("raft/entry.rs", "use crate::store::Size;"), 1);

    // A module that is not in the table.
    assert_eq!(count_violations("new/mod.rs", ""), 1);
}
