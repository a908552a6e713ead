//! Declares a struct together with its fields in a file.

/// Implements [`Mapping`](super::Mapping) for a struct whose fields have the names of their keys.
///
/// A field's doc comment is its description for users. After `=` comes a method of [`Fields`](super::Fields), without its first
/// two arguments, and after `=>` a conversion. In that and in `check`, each field is an `Option` that is `None` after an error.
macro_rules! declare_mapping {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $type:ident {$(
            $(#[doc = $about:literal])+
            $field_visibility:vis $name:ident: $field_type:ty = $method:ident($($argument:expr),+) $(=> $converted:expr)?,
        )+}
        $(check($f:ident) {$($check:tt)*})?
    ) => {
        $(#[$attribute])*
        $visibility struct $type {$($(#[doc = $about])+ $field_visibility $name: $field_type,)+}

        impl $crate::reader::Mapping for $type {
            fn fields(f: &mut $crate::reader::Fields<'_>) -> Option<Self> {
                $(let $name = f.$method(stringify!($name), concat!($($about),+).trim_start(), $($argument),+);)+
                $(let $f = f; $($check)*)?
                Some(Self {$($name: declare_mapping!(@first $($converted,)? $name?),)+})
            }
        }
    };
    (@first $value:expr $(, $unused:expr)?) => {
        $value
    };
}

pub(crate) use declare_mapping;
