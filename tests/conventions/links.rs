//! Checks the links of the README and the manual, which is read both as Markdown and in rustdoc.
//!
//! A relative path such as `cluster.md#tombstones` leads nowhere in rustdoc. So a page links to
//! another file by a label, as in `[Tombstones]`, and defines the label at its end. For rustdoc,
//! `src/book/mod.rs` puts a second definition of every label in front of the page, and Markdown
//! uses the first definition that it finds. A test here generates those second definitions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::sources::{find_files, leading_identifier, read, relative_path, repository};

const CONTENTS_PAGE: &str = "src/book/README.md";
const RUSTDOC_DEFINITIONS: &str = "src/book/assets/rustdoc_links.txt";

struct Page {
    path: PathBuf,
    /// The titles of the page and of its sections.
    headings: Vec<String>,
    links: Vec<Link>,
}

struct Link {
    text: String,
    /// The label in lower case, or `None` for a link of the form `[text](target)`.
    label: Option<String>,
    /// The part of the target before `#`. It is empty for a link within a page.
    file: String,
    anchor: Option<String>,
}

impl Page {
    /// Parses a page. Panics if it uses a label that it does not define.
    fn read(path: impl AsRef<Path>) -> Page {
        let path = repository().join(path);

        let mut headings = Vec::new();
        let mut definitions = BTreeMap::new();
        let mut prose = String::new();
        let mut is_in_code_block = false;
        for line in read(&path).lines() {
            let definition = line.strip_prefix('[').and_then(|rest| rest.split_once("]: "));
            if line.trim_start().starts_with("```") {
                is_in_code_block = !is_in_code_block;
            } else if is_in_code_block {
                continue;
            } else if line.starts_with('#') {
                headings.push(line.trim_start_matches(['#', ' ']).to_string());
            } else if let Some((label, target)) = definition {
                definitions.insert(label.to_lowercase(), target.to_string());
            } else {
                prose.push_str(line.trim());
                prose.push(' ');
            }
        }

        let links = parse_links(&prose, &definitions)
            .unwrap_or_else(|label| panic!("{} does not define [{label}]", relative_path(&path)));
        Page { path, headings, links }
    }

    fn name(&self) -> String {
        relative_path(&self.path)
    }

    /// Returns the links that lead to files of the repository, as opposed to web sites.
    fn local_links(&self) -> impl Iterator<Item = &Link> {
        self.links.iter().filter(|link| !link.file.contains("://"))
    }

    /// Returns the path of the file to which one of this page's links leads.
    fn resolve(&self, link: &Link) -> PathBuf {
        if link.file.is_empty() {
            return self.path.clone();
        }

        let mut path = self.path.parent().expect("a page is in a folder").to_path_buf();
        for part in link.file.split('/') {
            if part == ".." {
                path.pop();
            } else {
                path.push(part);
            }
        }
        path
    }

    fn find_heading(&self, anchor: &str) -> Option<&String> {
        self.headings.iter().find(|heading| anchor_of(heading) == anchor)
    }
}

/// Returns the links in a text, or the first label that has no definition.
fn parse_links(prose: &str, definitions: &BTreeMap<String, String>) -> Result<Vec<Link>, String> {
    let mut links = Vec::new();

    let mut rest = prose;
    while let Some(start) = rest.find(['`', '[']) {
        let after_start = &rest[start + 1..];
        if rest[start..].starts_with('`') {
            // Brackets in code, as in `SET key value [NX]`, are not links.
            rest = after_start.split_once('`').map_or("", |(_code, after)| after);
            continue;
        }

        let (text, after_text) = after_start.split_once(']').expect("a closing bracket");
        if let Some(inline) = after_text.strip_prefix('(') {
            let (target, after) = inline.split_once(')').expect("a closing parenthesis");
            links.push(Link::new(text, None, target));
            rest = after;
            continue;
        }

        let (label, after) = match after_text.strip_prefix('[') {
            Some(labelled) => labelled.split_once(']').expect("a closing bracket"),
            None => (text, after_text),
        };
        let label = label.to_lowercase();
        let Some(target) = definitions.get(&label) else { return Err(label) };
        links.push(Link::new(text, Some(label), target));
        rest = after;
    }
    Ok(links)
}

impl Link {
    fn new(text: &str, label: Option<String>, target: &str) -> Link {
        let (file, anchor) = match target.split_once('#') {
            Some((file, anchor)) => (file, Some(anchor.to_string())),
            None => (target, None),
        };
        Link { text: text.to_string(), label, file: file.to_string(), anchor }
    }
}

/// Returns the target that a link to `file` needs in rustdoc. A link to a page leads to its module,
/// and a link to a Rust file leads to rustdoc's view of the source.
fn rustdoc_target(file: &Path, anchor: Option<&str>) -> String {
    let name = relative_path(file);

    // Rustdoc copies neither scripts nor maps, so the link leaves `target/doc/kvstore/book/PAGE/`.
    let is_page = name.starts_with("src/book/") && name.ends_with(".md");
    if !is_page && (name.ends_with(".txt") || name.ends_with(".md")) {
        return format!("../../../../../{name}");
    }

    if !is_page {
        let in_src = name.strip_prefix("src/").unwrap_or_default();
        let is_in_binary = in_src == "main.rs" || in_src.starts_with("cli/");
        let is_in_library = in_src.ends_with(".rs") && !is_in_binary && !name.contains("tests");
        assert!(is_in_library, "rustdoc does not show {name}, so name it without a link");
        return format!("../../../src/kvstore/{in_src}.html");
    }

    let mut target = "crate::book".to_string();
    if let Some(page) = declared_pages().iter().find(|page| page.file == file) {
        target += &format!("::{}", page.module);
    }
    if let Some(anchor) = anchor {
        target += &format!("#{anchor}");
    }
    target
}

/// Returns the anchor that both GitHub and rustdoc derive from a heading.
fn anchor_of(heading: &str) -> String {
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|character| character.is_alphanumeric() || matches!(character, '-' | '_'));
    anchor
}

fn book_pages() -> Vec<Page> {
    find_files("src/book", &[".md"]).iter().map(Page::read).collect()
}

fn book_pages_and_readme() -> Vec<Page> {
    let mut pages = book_pages();
    pages.push(Page::read("README.md"));
    pages
}

#[test]
fn every_link_resolves_in_markdown() {
    let mut anchor_count = 0;
    for page in book_pages_and_readme() {
        for link in page.local_links() {
            let file = page.resolve(link);
            assert!(file.exists(), "{}: {} is missing", page.name(), link.file);

            if let Some(anchor) = &link.anchor {
                let has_anchor = Page::read(&file).find_heading(anchor).is_some();
                assert!(has_anchor, "{}: {}#{anchor} is missing", page.name(), link.file);
                anchor_count += 1;
            }
        }
    }

    assert!(anchor_count > 30, "only {anchor_count} links to sections were found");
}

/// A reader who follows a link should see its words again, and so know that they have arrived.
#[test]
fn the_text_of_a_link_is_the_title_of_its_target() {
    let mut mismatches = Vec::new();
    for page in book_pages() {
        for link in page.local_links() {
            let file = page.resolve(link);
            if file.extension().is_none_or(|extension| extension != "md") {
                continue;
            }

            let target = Page::read(file);
            let title = match &link.anchor {
                Some(anchor) => target.find_heading(anchor),
                None => target.headings.first(),
            };
            if title.is_none_or(|title| short_title(title) != short_title(&link.text)) {
                mismatches.push(format!("{}: [{}] leads to {title:?}", page.name(), link.text));
            }
        }
    }

    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

/// Returns a title without what a link may leave out to fit its sentence: capitals, an article at
/// the start, and a subtitle after a colon.
fn short_title(title: &str) -> String {
    let title = title.split(':').next().unwrap_or_default().to_lowercase();
    match title.split_once(' ') {
        Some(("the" | "a" | "an", rest)) => rest.to_string(),
        _ => title,
    }
}

#[test]
fn every_link_has_a_definition_for_rustdoc() {
    let mut targets_by_label: BTreeMap<String, String> = BTreeMap::new();
    for page in book_pages() {
        for link in page.local_links().filter(|link| !link.file.is_empty()) {
            let Some(label) = &link.label else {
                panic!("{}: link to {} by a label, for rustdoc's sake", page.name(), link.file);
            };

            // All pages share the definitions, so a label must mean the same on each.
            let target = rustdoc_target(&page.resolve(link), link.anchor.as_deref());
            if let Some(other) = targets_by_label.insert(label.clone(), target.clone()) {
                assert_eq!(target, other, "{}: another page also uses [{label}]", page.name());
            }
        }
    }

    let mut definitions = String::new();
    for (label, target) in targets_by_label {
        definitions += &format!("[{label}]: {target}\n");
    }
    if env::var_os("UPDATE_LINKS").is_some() {
        fs::write(repository().join(RUSTDOC_DEFINITIONS), &definitions).expect("a writable file");
    }

    let is_current = read(RUSTDOC_DEFINITIONS) == definitions;
    assert!(
        is_current,
        "update {RUSTDOC_DEFINITIONS}: UPDATE_LINKS=1 cargo test --test conventions"
    );
}

/// Rustdoc does not check anchors. It also renames a heading's anchor if its own layout uses the
/// same one, such as `help`. So only its output can show that a link works.
#[test]
#[ignore = "runs cargo doc"]
fn every_link_resolves_in_the_output_of_rustdoc() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["doc", "--no-deps", "--lib", "--quiet"]).current_dir(repository());
    assert!(cargo.status().expect("cargo starts").success());
    let book = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("doc").join("kvstore/book");

    let mut pages = vec![book.join("index.html")];
    for page in declared_pages() {
        pages.push(book.join(page.module).join("index.html"));
    }

    let mut anchor_count = 0;
    for page in pages {
        let html = read(&page);
        let (_, text) = html.split_once("<div class=\"docblock\">").expect("the page's text");

        for after_attribute in text.split(" href=\"").skip(1) {
            let (target, _) = after_attribute.split_once('"').expect("a closing quote");
            if target.contains("://") {
                continue;
            }

            let Link { file, anchor, .. } = Link::new("", None, target);
            let file = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            assert!(file.exists(), "{}: {target} is missing", page.display());
            if let Some(anchor) = anchor {
                let has_anchor = read(&file).contains(&format!(" id=\"{anchor}\""));
                assert!(has_anchor, "{}: {target} has no such anchor", page.display());
                anchor_count += 1;
            }
        }
    }

    assert!(anchor_count > 30, "only {anchor_count} links to sections were found");
}

/// A row of the list of pages in `src/book/mod.rs`.
struct DeclaredPage {
    file: PathBuf,
    module: String,
}

/// Returns the pages that `src/book/mod.rs` declares, in their order.
fn declared_pages() -> Vec<DeclaredPage> {
    let module = read("src/book/mod.rs");
    let (_, declarations) = module.split_once("\npages! {\n").expect("the list of pages");

    let mut pages = Vec::new();
    for line in declarations.lines() {
        if let Some((_aliases, declaration)) = line.split_once("] \"")
            && let Some((file, rest)) = declaration.split_once("\" ")
        {
            let file = repository().join("src/book").join(file);
            pages.push(DeclaredPage { file, module: leading_identifier(rest).to_string() });
        }
    }
    pages
}

/// Returns the files of the pages, in the order in which the table of contents lists them.
fn listed_page_files() -> Vec<PathBuf> {
    let contents = Page::read(CONTENTS_PAGE);

    let mut files = Vec::new();
    for link in contents.local_links() {
        let file = contents.resolve(link);
        if link.anchor.is_none() && !files.contains(&file) {
            files.push(file);
        }
    }
    files
}

#[test]
fn the_table_of_contents_and_rustdoc_have_every_page() {
    let mut listed = listed_page_files();
    let declared: Vec<PathBuf> = declared_pages().into_iter().map(|page| page.file).collect();
    assert_eq!(listed, declared, "{CONTENTS_PAGE} differs from src/book/mod.rs");

    let mut existing = find_files("src/book", &[".md"]);
    existing.retain(|file| relative_path(file) != CONTENTS_PAGE);
    existing.sort();
    listed.sort();
    assert_eq!(listed, existing, "{CONTENTS_PAGE} does not list the pages that exist");
}

#[test]
fn each_page_ends_with_links_to_the_next_and_to_the_contents() {
    let files = listed_page_files();

    for (index, file) in files.iter().enumerate() {
        let page = Page::read(file);
        let name = page.name();

        let last_link = page.links.last().expect("a page has links");
        let last_target = relative_path(&page.resolve(last_link));
        assert_eq!(last_target, CONTENTS_PAGE, "{name} must end with a link to the contents");

        if let Some(next) = files.get(index + 1) {
            let text = read(file);
            let is_linked = page.links.iter().any(|link| {
                page.resolve(link) == *next && text.contains(&format!("\nNext: [{}]", link.text))
            });
            assert!(is_linked, "{name} must end with `Next:` and a link to {}", next.display());
        }
    }
}

#[test]
fn links_are_recognized() {
    let definitions = BTreeMap::from([("a `b`".to_string(), "c.md#d".to_string())]);

    let links = parse_links("[A `b`], `[code]`, [e][a `b`] and [f](#g)", &definitions).unwrap();

    let texts: Vec<&str> = links.iter().map(|link| link.text.as_str()).collect();
    assert_eq!(texts, ["A `b`", "e", "f"]);
    assert_eq!((links[1].file.as_str(), links[1].anchor.as_deref()), ("c.md", Some("d")));
    let chapter = repository().join("src/book/tour/raft.md");
    assert_eq!(rustdoc_target(&chapter, Some("d")), "crate::book::tour_raft#d");
    assert_eq!(parse_links("[h]", &definitions).err(), Some("h".to_string()));
    assert_eq!(anchor_of("1. A node's `--fsync`"), "1-a-nodes---fsync");
}
