//! Follows a command's syntax, to find out which arguments may come next.
//!
//! The manual gives the syntax of `SET` as `key value [NX | XX] [GET] …`. After `SET a 1 GET`, what
//! remains of it is `[NX | XX] …`. The hint shows that remainder, and Tab completes its keywords.
//!
//! Optional groups may come in any order. This module does not validate a command: when a word
//! does not fit, there is just no hint, and the server decides.

const ELLIPSIS: &str = "...";

/// One element of a command's syntax.
#[derive(Clone, Debug)]
enum SyntaxItem {
    /// A keyword such as `NX`, a placeholder such as `key`, or [`ELLIPSIS`].
    Word(&'static str),
    /// Alternatives, separated by `|`. They are optional if they stand in brackets.
    Choice { alternatives: Vec<Vec<SyntaxItem>>, is_optional: bool },
}

/// The part of a command's syntax that has not been typed yet.
#[derive(Debug)]
pub(super) struct RemainingSyntax {
    items: Vec<SyntaxItem>,
}

impl RemainingSyntax {
    /// Parses the syntax of a command's arguments, as it is written in the manual.
    pub(super) fn parse(markdown: &'static str) -> RemainingSyntax {
        let mut alternatives = parse_alternatives(&mut split_tokens(markdown));
        let items = if alternatives.len() == 1 {
            alternatives.remove(0)
        } else {
            vec![SyntaxItem::Choice { alternatives, is_optional: false }]
        };
        RemainingSyntax { items }
    }

    /// Consumes the next argument. Nothing remains if it does not fit the syntax.
    pub(super) fn advance(&mut self, arg: &[u8]) {
        let is_this_keyword =
            |word: &str| is_keyword(word) && arg.eq_ignore_ascii_case(word.as_ref());
        let is_placeholder = |word: &str| !is_keyword(word);

        if !self.consume(is_this_keyword) && !self.consume(is_placeholder) {
            self.items.clear();
        }
    }

    /// Consumes the first word that may come next and satisfies `matches`, if there is one.
    fn consume(&mut self, matches: impl Fn(&str) -> bool) -> bool {
        let next_words = self.next_words();
        let Some(next) = next_words.iter().find(|next| matches(next.word)) else { return false };

        let mut items = next.followers.to_vec();
        let mut other_items = self.items.clone();
        if matches!(items.last(), Some(SyntaxItem::Word(ELLIPSIS))) {
            // A group such as `[key value ...]` can be repeated, so it stays.
            items.pop();
        } else {
            other_items.remove(next.item_index);
        }

        items.extend(other_items);
        self.items = items;
        true
    }

    /// Returns the keywords that may come next.
    pub(super) fn next_keywords(&self) -> Vec<&'static str> {
        self.next_words().iter().map(|next| next.word).filter(|word| is_keyword(word)).collect()
    }

    /// Returns the first word of each item, up to the first item that is required.
    fn next_words(&self) -> Vec<NextWord<'_>> {
        let mut next_words = Vec::new();
        for (item_index, item) in self.items.iter().enumerate() {
            match item {
                SyntaxItem::Word(word) => {
                    next_words.push(NextWord { word, item_index, followers: &[] });
                }
                SyntaxItem::Choice { alternatives, .. } => {
                    for alternative in alternatives {
                        if let [SyntaxItem::Word(word), followers @ ..] = alternative.as_slice() {
                            next_words.push(NextWord { word, item_index, followers });
                        }
                    }
                }
            }

            if !matches!(item, SyntaxItem::Choice { is_optional: true, .. }) {
                break;
            }
        }
        next_words
    }

    /// Formats the remainder in the notation of the manual.
    pub(super) fn to_text(&self) -> String {
        format_items(&self.items)
    }
}

/// A word of the syntax that the next argument could be.
struct NextWord<'a> {
    word: &'static str,
    /// The index of the item that contains the word.
    item_index: usize,
    /// The rest of the word's alternative: `seconds` for the `EX` of `[EX seconds | KEEPTTL]`.
    followers: &'a [SyntaxItem],
}

fn is_keyword(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_uppercase())
}

/// Splits a syntax into words, brackets and bars. In a Markdown table, a bar is written `\|`.
fn split_tokens(markdown: &'static str) -> impl Iterator<Item = &'static str> {
    markdown
        .split([' ', '\\'])
        .flat_map(|word| word.split_inclusive('['))
        .flat_map(|word| {
            let (name, brackets) = word.split_at(word.trim_end_matches(']').len());
            std::iter::once(name).chain(brackets.matches(']'))
        })
        .filter(|token| !token.is_empty())
}

/// Parses tokens up to a closing bracket, or to the end.
fn parse_alternatives(tokens: &mut impl Iterator<Item = &'static str>) -> Vec<Vec<SyntaxItem>> {
    let mut alternatives = Vec::new();
    let mut items = Vec::new();

    while let Some(token) = tokens.next() {
        match token {
            "]" => break,
            "|" => alternatives.push(std::mem::take(&mut items)),
            "[" => {
                let alternatives = parse_alternatives(tokens);
                items.push(SyntaxItem::Choice { alternatives, is_optional: true });
            }
            word => items.push(SyntaxItem::Word(word)),
        }
    }

    alternatives.push(items);
    alternatives
}

fn format_items(items: &[SyntaxItem]) -> String {
    let mut parts = Vec::new();
    for item in items {
        match item {
            SyntaxItem::Word(word) => parts.push(word.to_string()),
            SyntaxItem::Choice { alternatives, is_optional } => {
                let texts: Vec<String> =
                    alternatives.iter().map(|items| format_items(items)).collect();
                let text = texts.join(" | ");
                parts.push(if *is_optional { format!("[{text}]") } else { text });
            }
        }
    }
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::TABLE;

    #[test]
    fn the_syntax_of_every_command_is_understood() {
        for spec in TABLE {
            let (usage, _summary) = spec.usage_and_summary();
            assert_eq!(RemainingSyntax::parse(spec.syntax_markdown()).to_text(), usage);
        }
    }
}
