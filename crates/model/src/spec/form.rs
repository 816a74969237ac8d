//! How a single value is written. A `Form` becomes a `Rule` with its default, or as a list or map.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::Serialize;
use serde_json::json;

use super::fields::{Fields, Refusal, Scalar};
use super::rule::Rule;
use super::scalars;
use super::section::{Data, Shape, Stored};

type Parse<T> = fn(Scalar<'_>) -> Result<T, Refusal>;
type ParseAmong<T> = dyn Fn(Scalar<'_>, &Fields<'_>) -> Result<T, Refusal> + Send + Sync;

pub(super) struct Form<T> {
    shape: Shape,
    parse: Box<ParseAmong<T>>,
}

pub(super) fn flag() -> Form<bool> {
    parsed(Shape::Flag, scalars::flag)
}

pub(super) fn text<T: Data>(parse: Parse<T>) -> Form<T> {
    parsed(Shape::Text, parse)
}

pub(super) fn parsed<T: Data>(shape: Shape, parse: Parse<T>) -> Form<T> {
    let parse: Box<ParseAmong<T>> = Box::new(move |scalar, _| parse(scalar));
    Form { shape, parse }
}

/// A whole number. `what` names it in messages, such as "a port".
pub(super) fn number<T>(what: &'static str, range: RangeInclusive<T>) -> Form<T>
where
    T: Data + TryFrom<u64> + Into<u64> + Copy,
{
    let shape = Shape::Number((*range.start()).into(), (*range.end()).into());
    let parse = scalars::number(what, range);
    let parse: Box<ParseAmong<T>> = Box::new(move |scalar, _| parse(scalar));
    Form { shape, parse }
}

pub(super) fn port() -> Form<u16> {
    number("a port", 1..=u16::MAX)
}

pub(super) fn milliseconds(range: RangeInclusive<u32>) -> Form<u32> {
    number("a duration in milliseconds", range)
}

/// One of these variants, by its serialized name in any letter case.
pub(super) fn word<T: Data + Copy + Serialize>(what: &'static str, variants: &[T]) -> Form<T> {
    let name = |variant| json!(variant).as_str().expect("a unit variant").to_owned();
    let words: Vec<_> = variants.iter().map(|it| (name(it), *it)).collect();
    Form {
        shape: Shape::Words(variants.iter().map(name).collect()),
        parse: Box::new(move |scalar, _| scalars::word(scalar, &words, what)),
    }
}

impl<T: Data> Form<T> {
    /// Refuses every value unless the section's other entries allow the field.
    pub(super) fn only_if(self, allows: fn(&Fields<'_>) -> Result<(), Refusal>) -> Self {
        let Self { shape, parse } = self;
        let parse: Box<ParseAmong<T>> =
            Box::new(move |scalar, fields| allows(fields).and_then(|()| parse(scalar, fields)));
        Self { shape, parse }
    }

    pub(super) fn or(self, default: T) -> Rule<T>
    where
        T: Serialize,
    {
        let Self { shape, parse } = self;
        let shown = json!(default);
        Rule::new(shape, default, move |r, fields, name| {
            r.optional(fields, name, |scalar| parse(scalar, fields))
        })
        .shown_default(shown)
    }

    /// A field without a default. It is stored only if it is set.
    pub(super) fn optional(self) -> Rule<Option<T>> {
        let Self { shape, parse } = self;
        Rule::new(shape, None, move |r, fields, name| {
            Some(r.optional(fields, name, |scalar| parse(scalar, fields)))
        })
        .stored(Stored::UnlessDefault)
    }

    pub(super) fn required(self, advice: &'static str) -> Rule<T>
    where
        T: Default,
    {
        let Self { shape, parse } = self;
        Rule::new(shape, T::default(), move |r, fields, name| {
            r.required(fields, name, advice, |scalar| parse(scalar, fields))
        })
        .shown_required()
    }

    pub(super) fn list(self) -> Rule<Vec<T>> {
        let Self { shape, parse } = self;
        Rule::new(shape.list(), Vec::new(), move |r, fields, name| {
            r.list(fields, name, |scalar| parse(scalar, fields))
        })
    }

    /// A mapping with such values, whose keys the operator chooses.
    pub(super) fn map_by(self, key: Parse<String>) -> Rule<BTreeMap<String, T>> {
        let Self { shape, parse } = self;
        Rule::new(shape.map(), BTreeMap::new(), move |r, fields, name| {
            Some(r.map(fields, name, key, |scalar| parse(scalar, fields)))
        })
    }
}
