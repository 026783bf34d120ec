//! The ways in which JSON or bincode can lose a part of a value, and what to do about each.

/// How a format can lose a part of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    /// JSON writes NaN as `null`.
    NotANumber,
    /// JSON writes infinity as `null`.
    Infinite,
    /// JSON writes negative infinity as `null`.
    NegativeInfinite,
    /// JSON writes this `Some` as `null`, like `None`.
    SomeNull,
    /// Two keys of a map become the same key in JSON.
    SameKey,
    /// JSON can write the integer, but a type that tries several variants, such as an untagged enum, may read it as a
    /// float.
    LongInteger,
    /// With serde_json's feature `arbitrary_precision`, a type that inspects the data, such as an untagged enum, may
    /// read the float as a map.
    Float,
    /// `skip_serializing_if` leaves out the field, but bincode finds fields by their order.
    LeftOut,
}

impl Loss {
    /// Whether this loss is certain even without decoding the value. Only custom deserialization code could avoid it.
    pub(super) fn is_certain(self) -> bool {
        matches!(self, Self::NotANumber | Self::Infinite | Self::NegativeInfinite)
    }

    /// The problem and its solution, for an error message.
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::NotANumber => {
                "it is NaN, for which JSON has no number: leave it out, for example as `None`, or use `Codec::Bincode`"
            }
            Self::Infinite | Self::NegativeInfinite => {
                "it is infinite, for which JSON has no number: store the largest number, leave it out, for example as `None`, \
                 or use `Codec::Bincode`"
            }
            Self::SomeNull => {
                "it is a `Some` that JSON writes as `null`, and would come back as `None`: replace the outer `Option` by an enum, \
                 or use `Codec::Bincode`"
            }
            Self::SameKey => {
                "two of its keys are the same as text, and JSON would keep one of them: use other keys, or `Codec::Bincode`"
            }
            Self::LongInteger => {
                "it is an integer of more than 64 bits, and would come back as a rounded number: store it as text, or use \
                 `Codec::Bincode`"
            }
            Self::Float => {
                "it is a float, and would come back as a map, because serde_json's feature `arbitrary_precision` is enabled: use `Codec::Bincode`"
            }
            Self::LeftOut => {
                "`skip_serializing_if` leaves it out, but bincode finds fields by their order, and would read the next one instead: \
                 remove that attribute, or use `Codec::Json`"
            }
        }
    }
}
