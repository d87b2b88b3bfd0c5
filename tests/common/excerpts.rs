//! Finds the excerpts from the source that a page of the book shows.
//!
//! An excerpt is a `rust` block. The line above it is its *caption*, which names a file and a
//! function.

/// The line that stands for any number of lines that an excerpt leaves out.
pub const OMISSION: &str = "// …";

/// A `rust` block of the tour or of a lesson.
pub struct Excerpt {
    /// The page and the line at which the block begins.
    pub location: String,
    pub file: String,
    /// The name of the function, without that of its type. `None` if the block has no caption.
    pub function: Option<String>,
    pub code: String,
    /// Whether the paragraph above the caption calls the excerpt a "side path": code that the
    /// page's own requests do not run.
    pub is_side_path: bool,
}

/// Returns the excerpts of one page. `solution` is the file that solves its task, if it has one.
/// Panics if an excerpt outside the task has no caption.
pub fn parse_excerpts(page_name: &str, text: &str, solution: Option<&str>) -> Vec<Excerpt> {
    let lines: Vec<&str> = text.lines().collect();

    let mut excerpts = Vec::new();
    let mut is_in_task = false;
    for (index, line) in lines.iter().enumerate() {
        if line.starts_with("## ") {
            is_in_task = line.starts_with("## Your turn");
        }
        if !line.starts_with("```rust") {
            continue;
        }

        let location = format!("{page_name}:{}", index + 1);
        let line_above = lines[..index].iter().rfind(|line| !line.is_empty());
        let caption = line_above.and_then(|line| parse_caption(line));
        let (file, function) = match (caption, solution) {
            (Some((file, function)), _) => (file, Some(function.to_string())),
            (None, Some(solution)) if is_in_task => (solution, None),
            _ => panic!("{location}: an excerpt must follow the line [`FILE`], in `FUNCTION`:"),
        };

        let block: Vec<&str> =
            lines[index + 1..].iter().copied().take_while(|line| *line != "```").collect();
        let code = block.join("\n");
        let is_side_path = paragraph_above_caption(&lines[..index]).contains("side path");
        excerpts.push(Excerpt { location, file: file.into(), function, code, is_side_path });
    }
    excerpts
}

/// Returns the last paragraph but one of `lines`, joined into one line.
fn paragraph_above_caption(lines: &[&str]) -> String {
    let paragraphs = lines.rsplit(|line| line.is_empty());
    let paragraph = paragraphs.filter(|paragraph| !paragraph.is_empty()).nth(1);
    paragraph.unwrap_or_default().join(" ")
}

/// Returns the file and the function that a caption names.
fn parse_caption(line: &str) -> Option<(&str, &str)> {
    let names = line.strip_prefix("[`")?.strip_suffix("`:")?;
    let (file, path) = names.split_once("`], in `")?;
    let function = path.rsplit("::").next()?;
    Some((file, function))
}
