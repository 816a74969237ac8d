//! A YAML tree that records the position of each node.
//!
//! A spec is read from this tree and not by one deserialisation pass, because that pass would stop at the first
//! mistake. Anchors, aliases, tags and merge keys are refused: a spec has no use for them, and without them the
//! tree is never larger than its text.

use granit_parser::{Event, Parser, ScalarStyle, Span};

use super::Position;
use super::problem::{Code, Problem};

/// A spec is small, so a larger file was probably passed by mistake.
const TEXT_BYTES_MAX: usize = 256 * 1024;

/// The deepest field of the spec itself is at depth 5.
const DEPTH_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) position: Position,
    pub(crate) value: Value,
}

#[derive(Debug)]
pub(crate) enum Value {
    /// `plain` distinguishes `6443` from `"6443"`.
    Scalar {
        text: String,
        plain: bool,
    },
    List(Vec<Node>),
    Map(Vec<(Node, Node)>),
}

impl Node {
    /// An empty value, `~` or `null`: the field is written down but left to its default.
    pub(crate) fn is_null(&self) -> bool {
        matches!(&self.value, Value::Scalar { text, plain: true } if matches!(text.as_str(), "" | "~" | "null"))
    }
}

/// The part of a text that could be parsed.
#[derive(Debug)]
pub(crate) struct Tree {
    pub(crate) root: Option<Node>,
    /// Parsing stopped at a syntax error, so fields that are missing from the tree may follow it.
    pub(crate) truncated: bool,
    pub(crate) problems: Vec<Problem>,
}

/// A collection that is still being parsed.
enum Open {
    List(Position, Vec<Node>),
    Map(Position, Vec<(Node, Node)>, Option<Node>),
}

#[derive(Default)]
struct Builder {
    open: Vec<Open>,
    root: Option<Node>,
    /// Where the current document begins.
    document: Option<Position>,
    problems: Vec<Problem>,
}

impl Tree {
    /// Parses as much as possible.
    pub(crate) fn read(text: &str) -> Self {
        let mut builder = Builder::default();
        let mut truncated = false;
        if text.len() > TEXT_BYTES_MAX {
            builder.refuse(
                Position::START,
                format!(
                    "the file has {} bytes, and the limit is {TEXT_BYTES_MAX}",
                    text.len()
                ),
                "Check that this is the right file.",
            );
            return builder.finish(true);
        }
        for next in Parser::new_from_str(text) {
            match next {
                Ok((event, span)) => {
                    if !builder.take(event, start(span)) {
                        truncated = true;
                        break;
                    }
                }
                Err(error) => {
                    truncated = true;
                    let position = Position {
                        line: error.marker().line().max(1),
                        column: error.marker().col() + 1,
                    };
                    builder.refuse(
                        position,
                        format!("this is not YAML: {}", error.info()),
                        "Correct this line or the lines just above it; the rest of the file was not read.",
                    );
                    break;
                }
            }
        }
        builder.finish(truncated)
    }
}

fn start(span: Span) -> Position {
    Position {
        line: span.start.line().max(1),
        column: span.start.col() + 1,
    }
}

/// The parser reports a missing value as `~`.
fn is_empty_value(event: &Event<'_>) -> bool {
    matches!(event, Event::Scalar(text, ScalarStyle::Plain, 0, None) if matches!(&**text, "" | "~"))
}

impl Builder {
    /// Handles one parser event. Returns false if parsing must stop.
    fn take(&mut self, event: Event<'_>, position: Position) -> bool {
        if self.open.is_empty() && is_empty_value(&event) {
            // An empty document, such as the one after a trailing `---`.
            return true;
        }
        if self.root.is_some() && event.is_node() {
            self.refuse(
                self.document.unwrap_or(position),
                "a second document begins here".to_owned(),
                "Keep one cluster per file.",
            );
            return false;
        }
        match event {
            Event::DocumentStart(..) => self.document = Some(position),
            Event::Scalar(text, style, anchor, tag) => {
                self.refuse_properties(position, anchor, tag.is_some());
                self.close(Node {
                    position,
                    value: Value::Scalar {
                        text: text.into_owned(),
                        plain: style == ScalarStyle::Plain,
                    },
                });
            }
            Event::SequenceStart(_, anchor, tag) => {
                self.refuse_properties(position, anchor, tag.is_some());
                self.open.push(Open::List(position, Vec::new()));
            }
            Event::MappingStart(_, anchor, tag) => {
                self.refuse_properties(position, anchor, tag.is_some());
                self.open.push(Open::Map(position, Vec::new(), None));
            }
            Event::SequenceEnd | Event::MappingEnd => self.close_collection(),
            Event::Alias(_) | Event::UnresolvedAlias(_) => {
                self.refuse(
                    position,
                    "YAML aliases are not supported".to_owned(),
                    "Write the value itself.",
                );
                self.close(Node {
                    position,
                    value: Value::Scalar {
                        text: String::new(),
                        plain: true,
                    },
                });
            }
            _ => {}
        }
        if self.open.len() > DEPTH_MAX {
            self.refuse(
                position,
                format!("the nesting is deeper than {DEPTH_MAX} levels"),
                "Check that this is the right file.",
            );
            return false;
        }
        true
    }

    fn refuse_properties(&mut self, position: Position, anchor: usize, tagged: bool) {
        if anchor != 0 {
            self.refuse(
                position,
                "YAML anchors are not supported".to_owned(),
                "Write each value where it belongs.",
            );
        }
        if tagged {
            self.refuse(
                position,
                "YAML tags are not supported".to_owned(),
                "Write the value without its tag.",
            );
        }
    }

    fn close_collection(&mut self) {
        match self.open.pop() {
            Some(Open::List(position, items)) => self.close(Node {
                position,
                value: Value::List(items),
            }),
            Some(Open::Map(position, entries, pending)) => {
                let mut entries = entries;
                if let Some(key) = pending {
                    // Only after a syntax error: a key whose value was not read.
                    let position = key.position;
                    let value = Value::Scalar {
                        text: String::new(),
                        plain: true,
                    };
                    entries.push((key, Node { position, value }));
                }
                self.close(Node {
                    position,
                    value: Value::Map(entries),
                });
            }
            None => {}
        }
    }

    /// Attaches a complete node to its parent, or makes it the root.
    fn close(&mut self, node: Node) {
        match self.open.last_mut() {
            None => self.root = Some(node),
            Some(Open::List(_, items)) => items.push(node),
            Some(Open::Map(_, entries, pending)) => match pending.take() {
                None => *pending = Some(node),
                Some(key) => entries.push((key, node)),
            },
        }
    }

    fn refuse(&mut self, position: Position, message: String, advice: &str) {
        self.problems.push(Problem {
            position,
            path: String::new(),
            message,
            code: Code::Syntax,
            advice: advice.to_owned(),
        });
    }

    fn finish(mut self, truncated: bool) -> Tree {
        while !self.open.is_empty() {
            self.close_collection();
        }
        Tree {
            root: self.root,
            truncated,
            problems: self.problems,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_before_a_syntax_error_is_still_read() {
        let tree = Tree::read("a: 1\nb: [2\nc: }\n");
        assert!(tree.truncated);
        assert_eq!(tree.problems.len(), 1);
        assert!(matches!(tree.root.unwrap().value, Value::Map(entries) if !entries.is_empty()));
    }

    #[test]
    fn aliases_tags_and_deep_nesting_are_reported_with_their_position() {
        let tree = Tree::read("a: &x 1\nb: *x\nc: !!str 2\n");
        let lines: Vec<_> = tree
            .problems
            .iter()
            .map(|problem| problem.position.line)
            .collect();
        assert_eq!(lines, [1, 2, 3]);
        let deep = Tree::read(&"[".repeat(40));
        assert!(deep.truncated);
        assert_eq!(deep.problems.len(), 1);
    }
}
