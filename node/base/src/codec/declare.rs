//! The macro that derives a message's encoder and decoder from one declaration.

/// Declares an encoding. Fields are written in the order of the declaration, and the compiler
/// refuses one that omits a field or a variant.
///
/// | declaration | defines |
/// |---|---|
/// | `struct Name { field, field: form }` | `WireValue` |
/// | `enum Name, "expected" { tag => Variant { .. }, }` | `WireValue`, with a tag of one byte |
/// | `fn put(Borrowed), take -> Owned = form` | two functions, for a type of another crate |
/// | `payload Name, VERSION, shared` or `copied` | `encode` and `decode`, with a version byte |
///
/// A field without a form is a `WireValue`. The fields of a tuple get any names.
///
/// | form | encoding |
/// |---|---|
/// | `u16`, `u32`, `u64`, `varint`, `varint32` | an integer |
/// | `bytes(max)`, `text(max)` | length-prefixed; the decoder refuses more than `max` bytes |
/// | `clipped(max)` | text that the encoder truncates to `max` bytes |
/// | `option(form)` | a flag, and the value if there is one |
/// | `list(max, item_bytes_min, form)` | a count and the items; the form is optional |
/// | `tuple(fields)`, `Name(fields)`, `Name { fields }` | the fields |
/// | `Name` | by the type's own `put` and `take` |
/// | `methods(put, take)`, `with(put, take)` | by `put(value, out)`, or `put(out, value)` |
///
/// Variants that fit no form follow the others, as
/// `irregular { tags => Variant { fields } with(put, take), }`. Then `put(out, fields..)` also
/// writes the tag, and `take(from, tag)` returns the enum.
#[macro_export]
macro_rules! wire {
    (struct $name:ident $fields:tt) => {
        impl $crate::codec::WireValue for $name {
            fn put(&self, out: &mut $crate::codec::Encoder) {
                $crate::wire!(@put out self $name $fields)
            }

            fn take(
                from: &mut $crate::codec::Decoder<'_>,
            ) -> Result<Self, $crate::codec::DecodeError> {
                $crate::wire!(@take from $name $fields)
            }
        }
    };
    (
        enum $name:ident $(<$param:ident>)?, $expected:literal {
            $($tag:tt => $variant:ident $(($($tuple:tt)*))? $({$($named:tt)*})?,)*
        }
        $(irregular {
            $($tags:pat => $other:ident { $($field:ident),* } with($put:path, $take:path),)*
        })?
    ) => {
        impl $(<$param: $crate::codec::WireValue>)? $crate::codec::WireValue
            for $name $(<$param>)?
        {
            fn put(&self, out: &mut $crate::codec::Encoder) {
                match self {
                    $($crate::wire!(@bind [Self::$variant] $(($($tuple)*))? $({$($named)*})?) => {
                        out.put_u8($tag);
                        $crate::wire!(@put_fields out $($($tuple)*)? $($($named)*)?);
                    })*
                    $($(Self::$other { $($field),* } => $put(out, $($field),*),)*)?
                }
            }

            #[deny(unreachable_patterns)] // a tag that is used twice
            fn take(
                from: &mut $crate::codec::Decoder<'_>,
            ) -> Result<Self, $crate::codec::DecodeError> {
                let unknown = from.error($expected);
                let tag = from.u8()?;
                match tag {
                    $($tag => {
                        $crate::wire!(@take_fields from $($($tuple)*)? $($($named)*)?);
                        Ok($crate::wire!(@bind [Self::$variant] $(($($tuple)*))? $({$($named)*})?))
                    })*
                    $($($tags => $take(from, tag),)*)?
                    _ => Err(unknown),
                }
            }
        }
    };
    (
        $(#[$doc:meta])*
        $vis:vis fn $put:ident($borrowed:ty), $take:ident -> $owned:ty = $($form:tt)+
    ) => {
        $(#[$doc])*
        $vis fn $put(out: &mut $crate::codec::Encoder, value: $borrowed) {
            $crate::wire!(@put out value $($form)+)
        }

        $(#[$doc])*
        $vis fn $take(
            from: &mut $crate::codec::Decoder<'_>,
        ) -> Result<$owned, $crate::codec::DecodeError> {
            $crate::wire!(@take from $($form)+)
        }
    };
    (payload $name:ident, $version:expr, shared) => {
        $crate::wire!(@payload $name, $version, ::bytes::Bytes, shared);
    };
    (payload $name:ident, $version:expr, copied) => {
        $crate::wire!(@payload $name, $version, [u8], new);
    };
    (@payload $name:ident, $version:expr, $input:ty, $decoder:ident) => {
        impl $name {
            /// The payload: a version byte and the value.
            pub fn encode(&self) -> ::bytes::Bytes {
                $crate::codec::encode_payload($version, 0, |out| $crate::wire!(@put out self))
            }

            /// Reads what `encode` wrote.
            pub fn decode(payload: &$input) -> Result<Self, $crate::codec::DecodeError> {
                let from = $crate::codec::Decoder::$decoder(payload);
                $crate::codec::decode_payload($version, from, $crate::codec::WireValue::take)
            }
        }
    };

    // Lists of fields. `@bind` drops the forms, which leaves both a pattern and a constructor.
    (@bind [tuple] $fields:tt) => { $crate::wire!(@bind [] $fields) };
    (@bind [$($path:tt)*]) => { $($path)* };
    (@bind [$($path:tt)*] (
        $($field:ident $(: $form:ident $(($($args:tt)*))? $({$($named:tt)*})?)?),* $(,)?
    )) => { $($path)* ($($field),*) };
    (@bind [$($path:tt)*] {
        $($field:ident $(: $form:ident $(($($args:tt)*))? $({$($named:tt)*})?)?),* $(,)?
    }) => { $($path)* { $($field),* } };
    (@put_fields $out:ident
        $($field:ident $(: $form:ident $(($($args:tt)*))? $({$($named:tt)*})?)?),* $(,)?
    ) => { $($crate::wire!(@put $out $field $($form $(($($args)*))? $({$($named)*})?)?);)* };
    (@take_fields $from:ident
        $($field:ident $(: $form:ident $(($($args:tt)*))? $({$($named:tt)*})?)?),* $(,)?
    ) => {
        $(let $field = $crate::wire!(@take $from $($form $(($($args)*))? $({$($named)*})?)?)?;)*
    };

    // The forms, each in both directions. `$it` is a reference to the value.
    (@put $out:ident $it:ident) => { $crate::codec::WireValue::put($it, $out) };
    (@take $from:ident) => { $crate::codec::WireValue::take($from) };
    (@put $out:ident $it:ident u16) => { $out.put_u16(*$it) };
    (@take $from:ident u16) => { $from.u16() };
    (@put $out:ident $it:ident u32) => { $out.put_u32(*$it) };
    (@take $from:ident u32) => { $from.u32() };
    (@put $out:ident $it:ident u64) => { $out.put_u64(*$it) };
    (@take $from:ident u64) => { $from.u64() };
    (@put $out:ident $it:ident varint) => { $out.put_varint(*$it) };
    (@take $from:ident varint) => { $from.varint() };
    (@put $out:ident $it:ident varint32) => { $out.put_varint(u64::from(*$it)) };
    (@take $from:ident varint32) => { $from.varint32() };
    (@put $out:ident $it:ident bytes($max:expr)) => { $out.put_bytes($it) };
    (@take $from:ident bytes($max:expr)) => { $from.bytes($max) };
    (@put $out:ident $it:ident text($max:expr)) => { $out.put_text($it) };
    (@take $from:ident text($max:expr)) => { $from.text($max).map(str::to_owned) };
    (@put $out:ident $it:ident clipped($max:expr)) => {
        $out.put_text(&$it[..$it.floor_char_boundary($max)])
    };
    (@take $from:ident clipped($max:expr)) => { $crate::wire!(@take $from text($max)) };
    (@put $out:ident $it:ident with($put:path, $take:path)) => { $put($out, $it) };
    (@take $from:ident with($put:path, $take:path)) => { $take($from) };
    (@put $out:ident $it:ident methods($put:path, $take:path)) => { $put($it, $out) };
    (@take $from:ident methods($put:path, $take:path)) => { $take($from) };
    (@put $out:ident $it:ident option($($form:tt)+)) => {
        $out.put_option($it.as_ref(), |out, it| $crate::wire!(@put out it $($form)+))
    };
    (@take $from:ident option($($form:tt)+)) => {
        $from.option(|from| $crate::wire!(@take from $($form)+))
    };
    (@put $out:ident $it:ident list($max:expr, $min:expr $(, $($form:tt)+)?)) => {
        $crate::codec::put_list($out, $it, |it, out| $crate::wire!(@put out it $($($form)+)?))
    };
    (@take $from:ident list($max:expr, $min:expr $(, $($form:tt)+)?)) => {
        $crate::codec::take_list($from, $max, $min, |from| $crate::wire!(@take from $($($form)+)?))
    };
    (@put $out:ident $it:ident $name:ident) => { $name::put($it, $out) };
    (@take $from:ident $name:ident) => { $name::take($from) };
    (@put $out:ident $it:ident $name:ident $(($($tuple:tt)*))? $({$($named:tt)*})?) => {{
        let $crate::wire!(@bind [$name] $(($($tuple)*))? $({$($named)*})?) = $it;
        $crate::wire!(@put_fields $out $($($tuple)*)? $($($named)*)?);
    }};
    (@take $from:ident $name:ident $(($($tuple:tt)*))? $({$($named:tt)*})?) => {{
        $crate::wire!(@take_fields $from $($($tuple)*)? $($($named)*)?);
        let value = $crate::wire!(@bind [$name] $(($($tuple)*))? $({$($named)*})?);
        Ok::<_, $crate::codec::DecodeError>(value)
    }};
}

#[cfg(test)]
mod tests {
    use crate::codec::DecodeError;
    use bytes::Bytes;

    #[derive(Debug, PartialEq)]
    enum Sample {
        Empty,
        Numbers { from: u64, out: Option<u16> },
        Keys(Vec<Bytes>),
        Reason(String),
    }

    wire! { enum Sample, "a sample" {
        0 => Empty,
        7 => Numbers { out: option(u16), from: varint },
        2 => Keys(keys: list(2, 1, bytes(3))),
        3 => Reason(reason: clipped(4)),
    }}
    wire! { payload Sample, 1, shared }

    #[test]
    fn tags_and_order_are_those_of_the_declaration() {
        for (value, bytes) in [
            (Sample::Empty, &[1u8, 0][..]),
            (Sample::Numbers { from: 300, out: Some(5) }, &[1, 7, 1, 0, 5, 0xac, 2]),
            (Sample::Keys(vec!["abc".into(), "".into()]), b"\x01\x02\x02\x03abc\0"),
        ] {
            assert_eq!(value.encode(), bytes);
            assert_eq!(Sample::decode(&value.encode()), Ok(value));
        }
    }

    #[test]
    fn input_outside_the_declaration_is_refused() {
        let decode = |bytes: &[u8]| Sample::decode(&Bytes::copy_from_slice(bytes));
        assert_eq!(decode(&[1, 1]), Err(DecodeError { expected: "a sample", offset: 1 }));
        assert!(decode(&[2, 0]).is_err(), "a later version");
        assert!(decode(&[1, 0, 0]).is_err(), "a trailing byte");
        assert!(decode(&[1, 2, 3, 0, 0, 0]).is_err(), "too many keys");
        assert!(decode(b"\x01\x02\x01\x04abcd").is_err(), "a long key");
        assert!(decode(b"\x01\x03\x05abcde").is_err(), "a long reason");
    }

    #[test]
    fn text_is_clipped_at_a_character_boundary() {
        let payload = Sample::Reason("€€".into()).encode();
        assert_eq!(Sample::decode(&payload), Ok(Sample::Reason("€".into())));
    }

    #[test]
    fn a_shared_payload_is_not_copied() {
        let payload = Sample::Keys(vec!["abc".into()]).encode();
        let Ok(Sample::Keys(keys)) = Sample::decode(&payload) else { panic!("no keys") };
        assert!(payload.as_ptr_range().contains(&keys[0].as_ptr()));
    }
}
