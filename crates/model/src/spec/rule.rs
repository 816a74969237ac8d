//! The right side of a field's declaration: how the field is read and stored, its feature level,
//! and what a change of it does. The rules for single values begin in `form`.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::ser::SerializeStruct;
use serde_json::{Value, json};

use super::ClusterSpec;
use super::change::{Change, ChangeRefusal};
use super::fields::{Fields, Reader};
use super::problem::Code;
use super::section::{Data, Field, Section, Shape, Stored, names};
use crate::component::ComponentName;

/// Reads the entry of that name. `None` stands for the default.
type Read<T> = dyn Fn(&mut Reader, &Fields<'_>, &str) -> Option<T> + Send + Sync;

pub(super) struct Rule<T> {
    pub(super) field: Field,
    pub(super) default: T,
    read: Box<Read<T>>,
    text: Option<fn(&T) -> String>,
}

/// A field with a reader of its own.
pub(super) fn custom<T: Data + Default>(
    shape: Shape,
    read: fn(&mut Reader, &Fields<'_>, &str) -> T,
) -> Rule<T> {
    Rule::new(shape, T::default(), move |r, fields, name| {
        Some(read(r, fields, name))
    })
}

/// A section whose fields have their defaults if it is absent.
pub(super) fn nested<T: Section>() -> Rule<T> {
    custom(Shape::of::<T>(), Reader::read)
}

/// The same without some of its fields, under another name in the schema.
pub(super) fn nested_without<T: Section>(title: &'static str, excluded: &[&str]) -> Rule<T> {
    let mut fields = T::fields();
    fields.retain(|field| !excluded.contains(&field.name.as_str()));
    let known = names(&fields);
    let shape = Shape::Section(title, fields);
    Rule::new(shape, T::default(), move |r, parent, name| {
        let fields = r.section(parent, name, &known);
        Some(T::read(r, &fields))
    })
}

/// A section that is `None` if it is absent.
pub(super) fn if_present<T: Section>() -> Rule<Option<T>> {
    custom(Shape::of::<T>(), |r, parent, name| {
        parent.has(name).then(|| r.read(parent, name))
    })
    .omitted()
}

/// A section that is `None` if all of its fields have their defaults.
pub(super) fn unless_default<T: Section>() -> Rule<Option<T>> {
    custom(Shape::of::<T>(), |r, parent, name| {
        Some(r.read::<T>(parent, name)).filter(|read| *read != T::default())
    })
    .omitted()
}

/// A section with the field `enabled`. Its name alone turns it on.
pub(super) fn addon<T: Section>() -> Rule<Option<T>> {
    custom(Shape::of::<T>(), |r, parent, name| {
        parent.names(name).then(|| r.read_switch(parent, name))
    })
    .omitted()
}

/// Sections by a name that the operator chooses. `check` gets the path and the name of each.
pub(super) fn by_name<T: Section>(check: fn(&mut Reader, &str, &str)) -> Rule<BTreeMap<String, T>> {
    let shape = Shape::of::<T>().map();
    Rule::new(shape, BTreeMap::new(), move |r, parent, name| {
        let mut read = BTreeMap::new();
        for (name, fields) in r.named_sections(parent, name, &T::names()) {
            check(r, &fields.path, &name);
            read.insert(name, T::read(r, &fields));
        }
        Some(read)
    })
    .omitted()
}

impl<T: Data> Rule<T> {
    pub(super) fn new(
        shape: Shape,
        default: T,
        read: impl Fn(&mut Reader, &Fields<'_>, &str) -> Option<T> + Send + Sync + 'static,
    ) -> Self {
        Self {
            field: Field {
                shape,
                ..Field::default()
            },
            default,
            read: Box::new(read),
            text: None,
        }
    }

    /// The key, if it is not the member's name in camel case.
    pub(super) fn named(mut self, name: &str) -> Self {
        name.clone_into(&mut self.field.name);
        self
    }

    /// Leaves the field out of the stored text while it has its default. Every new field needs
    /// this, so that older agents can read a spec that does not use it.
    pub(super) fn omitted(self) -> Self {
        self.stored(Stored::UnlessDefault)
    }

    pub(super) fn stored(mut self, stored: Stored) -> Self {
        self.field.stored = stored;
        self
    }

    /// Stores the value as this text.
    pub(super) fn written_as(mut self, text: fn(&T) -> String) -> Self {
        if let Some(shown) = &mut self.field.default {
            *shown = text(&self.default).into();
        }
        self.text = Some(text);
        self
    }

    /// The feature level that a stored spec with this field requires. Levels up to 6 are not given.
    pub(super) fn level(mut self, level: u32) -> Self {
        self.field.level = Some(level);
        self
    }

    /// The feature level that one stored value requires. `feature` names it in messages.
    pub(super) fn value_level(mut self, level: u32, value: Value, feature: &'static str) -> Self {
        self.field.value_level = Some((level, value, feature));
        self
    }

    pub(super) fn live(self) -> Self {
        self.change(Change::Live)
    }

    pub(super) fn drains(self) -> Self {
        self.change(Change::Drains)
    }

    /// A change is rolled out, and restarts these components if it changes the result of `is_on`.
    pub(super) fn restarts(
        self,
        components: &'static [ComponentName],
        is_on: fn(&ClusterSpec) -> bool,
    ) -> Self {
        self.change(Change::Restarts(components, is_on))
    }

    pub(super) fn rolled_out(self) -> Self {
        self.change(Change::RolledOut)
    }

    /// A running cluster refuses a change, with this code and reason.
    pub(super) fn fixed(self, code: &'static str, reason: &'static str) -> Self {
        self.change(Change::Fixed(ChangeRefusal { code, reason }))
    }

    fn change(mut self, change: Change) -> Self {
        self.field.change = Some(change);
        self
    }

    pub(super) fn example(mut self, example: &'static str) -> Self {
        self.field.examples.push(example);
        self
    }

    /// Documents a default that other code applies.
    pub(super) fn shown_default(mut self, default: impl Serialize) -> Self {
        self.field.default = Some(json!(default));
        self
    }

    /// Documents that other code refuses a spec without the field.
    pub(super) fn shown_required(mut self) -> Self {
        self.field.is_required = true;
        self
    }

    /// Documents the length of a list that other code checks.
    pub(super) fn shown_length(mut self, min: Option<usize>, max: Option<usize>) -> Self {
        (self.field.min_items, self.field.max_items) = (min, max);
        self
    }

    /// Refuses a list or map with more items. `items` names them in the message.
    pub(super) fn at_most(mut self, most: usize, items: &'static str) -> Self
    where
        T: IntoIterator,
    {
        let read = self.read;
        self.read = Box::new(move |r, fields, name| {
            let value = read(r, fields, name)?;
            let count = value.clone().into_iter().count();
            if count > most {
                let message = format!("there are {count} {items}");
                let advice = format!("Keep at most {most}.");
                r.problem(&fields.path(name), Code::OutOfRange, message, advice);
            }
            Some(value)
        });
        self.shown_length(None, Some(most))
    }

    /// Adds what `section!` knows about the field.
    pub(super) fn declared(mut self, member: &str, doc: &'static str) -> Self {
        if self.field.name.is_empty() {
            self.field.name = camel_case(member);
        }
        self.field.doc = doc.trim_start();
        self
    }

    pub(super) fn read(&self, r: &mut Reader, fields: &Fields<'_>) -> T {
        (self.read)(r, fields, &self.field.name).unwrap_or_else(|| self.default.clone())
    }

    pub(super) fn stores(&self, value: &T) -> bool {
        match self.field.stored {
            Stored::Always => true,
            Stored::UnlessDefault => *value != self.default,
            Stored::Never => false,
        }
    }

    pub(super) fn write<S: SerializeStruct>(
        &'static self,
        value: &T,
        entries: &mut S,
    ) -> Result<(), S::Error>
    where
        T: Serialize,
    {
        match self.text {
            Some(text) => entries.serialize_field(&self.field.name, &text(value)),
            None => entries.serialize_field(&self.field.name, value),
        }
    }
}

fn camel_case(member: &str) -> String {
    let mut words = member.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| {
        name + &word[..1].to_ascii_uppercase() + &word[1..]
    })
}
