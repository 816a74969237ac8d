//! `section!`, which declares the fields of a mapping in the spec, and what a declaration records.
//!
//! ```text
//! section! {
//!     #[derive(Debug, Clone, PartialEq, Eq)]
//!     pub struct MetricsSpec {
//!         /// The description in the schema and in the reference.
//!         pub remote: bool = flag().or(false).omitted().level(7).live(),
//!     }
//!     then check_metrics
//! }
//! ```
//!
//! The expression is a `Rule`. The field's key is its name in camel case, and the stored text has
//! the fields in this order. The optional function after `then` relates the fields to each other.
//! `#[stored_if(function)]` stores a field only if the function accepts the whole section.

use serde_json::Value;

use super::change::Change;
use super::fields::{Fields, Reader};
use super::tree;

/// What the schema, the feature levels and the change rules know about a field.
#[derive(Default)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) doc: &'static str,
    pub(super) shape: Shape,
    pub(super) default: Option<Value>,
    /// Examples of the value, or of the items of a list or map.
    pub(super) examples: Vec<&'static str>,
    pub(super) min_items: Option<usize>,
    pub(super) max_items: Option<usize>,
    pub(super) is_required: bool,
    pub(super) stored: Stored,
    pub(super) level: Option<u32>,
    /// The level that one value requires, the value, and its name in messages.
    pub(super) value_level: Option<(u32, Value, &'static str)>,
    /// `None` if the rule of the enclosing section applies.
    pub(super) change: Option<Change>,
}

impl Field {
    pub(super) fn is_hidden(&self) -> bool {
        matches!(self.shape, Shape::Hidden)
    }
}

/// When the stored text has a field.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Stored {
    #[default]
    Always,
    UnlessDefault,
    Never,
}

/// The values that a field accepts.
#[derive(Default)]
pub(super) enum Shape {
    /// A member of the struct that is not a field of the section.
    #[default]
    Hidden,
    Flag,
    Text,
    Number(u64, u64),
    Words(Vec<String>),
    /// A value with several forms, as the text of a JSON schema.
    Schema(&'static str),
    /// The configuration of another program.
    Mapping,
    List(Box<Shape>),
    Map(Box<Shape>),
    /// The name of the definition in the schema, and the fields.
    Section(&'static str, Vec<&'static Field>),
    Either(Vec<Shape>),
}

impl Shape {
    pub(super) fn of<T: Section>() -> Self {
        Self::Section(T::NAME, T::fields())
    }

    pub(super) fn list(self) -> Self {
        Self::List(Box::new(self))
    }

    pub(super) fn map(self) -> Self {
        Self::Map(Box::new(self))
    }

    /// The fields of a section. Other shapes have none.
    pub(super) fn fields(&self) -> Vec<&'static Field> {
        match self {
            Self::Section(_, fields) => fields.clone(),
            Self::Either(shapes) => shapes.iter().flat_map(Self::fields).collect(),
            _ => Vec::new(),
        }
    }
}

pub(super) fn names(fields: &[&'static Field]) -> Vec<&'static str> {
    fields.iter().map(|field| field.name.as_str()).collect()
}

/// A type that a field can have.
pub(super) trait Data: Clone + PartialEq + Send + Sync + 'static {}

impl<T: Clone + PartialEq + Send + Sync + 'static> Data for T {}

/// A struct that `section!` has declared.
pub(super) trait Section: Data + Default {
    const NAME: &'static str;

    fn fields() -> Vec<&'static Field>;

    /// Reads the entries of a mapping. A field with a mistake gets its default.
    fn read(r: &mut Reader, fields: &Fields<'_>) -> Self;

    fn names() -> Vec<&'static str> {
        names(&Self::fields())
    }
}

impl Reader {
    /// Reads a section, which may be absent.
    pub(super) fn read<T: Section>(&mut self, parent: &Fields<'_>, name: &str) -> T {
        let fields = self.section(parent, name, &T::names());
        T::read(self, &fields)
    }

    /// Reads a section that may be written as only its switch, as in `kubeProxy: false`.
    pub(super) fn read_switch<T: Section>(&mut self, parent: &Fields<'_>, name: &str) -> T {
        let fields = self.section_or(parent, name, &T::names(), "enabled");
        T::read(self, &fields)
    }

    /// Reads a list of sections, or a single one.
    pub(super) fn read_items<T: Section>(
        &mut self,
        parent: &Fields<'_>,
        name: &str,
    ) -> Option<Vec<T>> {
        let node = parent.node(name)?;
        let items = match &node.value {
            tree::Value::List(items) => items.as_slice(),
            _ => std::slice::from_ref(node),
        };
        let read = items.iter().enumerate().map(|(index, item)| {
            let path = parent.path(&format!("{name}[{index}]"));
            let fields = self.entries(Some(item), path, Some(&T::names()));
            T::read(self, &fields)
        });
        Some(read.collect())
    }
}

/// Declares a struct, and implements `Section`, `Default` and `Serialize` for it.
macro_rules! section {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident {$(
            $(#[doc = $doc:literal])*
            $(#[serde $serde:tt])?
            $(#[stored_if($stored_if:path)])?
            $field_visibility:vis $field:ident: $type:ty = $rule:expr,
        )*}
        $(then $check:path)?
    ) => {
        $(#[$attribute])*
        $visibility struct $name {$(
            $(#[doc = $doc])*
            $(#[serde $serde])?
            $field_visibility $field: $type,
        )*}

        const _: () = {
            use std::sync::LazyLock;

            use serde::ser::SerializeStruct;

            #[allow(clippy::struct_field_names, reason = "the names are those of the spec")]
            struct Rules {
                $($field: $crate::spec::rule::Rule<$type>,)*
            }

            static RULES: LazyLock<Rules> = LazyLock::new(|| Rules {
                $($field: $rule.declared(stringify!($field), concat!($($doc),*)),)*
            });

            impl $crate::spec::section::Section for $name {
                const NAME: &'static str = stringify!($name);

                fn fields() -> Vec<&'static $crate::spec::section::Field> {
                    let mut fields = vec![$(&RULES.$field.field),*];
                    fields.retain(|field| !field.is_hidden());
                    fields
                }

                fn read(
                    r: &mut $crate::spec::fields::Reader,
                    fields: &$crate::spec::fields::Fields<'_>,
                ) -> Self {
                    let rules = &*RULES;
                    let read = Self { $($field: rules.$field.read(r, fields),)* };
                    $(
                        let mut read = read;
                        $check(r, fields, &mut read);
                    )?
                    read
                }
            }

            impl Default for $name {
                fn default() -> Self {
                    let rules = &*RULES;
                    Self { $($field: rules.$field.default.clone(),)* }
                }
            }

            impl serde::Serialize for $name {
                fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                    let rules = &*RULES;
                    $(let $field = rules.$field.stores(&self.$field) $(&& $stored_if(self))?;)*
                    let count = 0 $(+ usize::from($field))*;
                    let mut entries = to.serialize_struct(stringify!($name), count)?;
                    $(if $field {
                        rules.$field.write(&self.$field, &mut entries)?;
                    })*
                    entries.end()
                }
            }
        };
    };
}

pub(super) use section;
