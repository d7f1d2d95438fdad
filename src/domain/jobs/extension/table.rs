//! Turns a table of extensions into their enum, their accessors and their sizes.
//!
//! A row has these columns:
//!
//! ```text
//! Variant(Value): declaration, fn accessor() -> Type, size |value| bytes;
//! ```
//!
//! The accessor is a method of the record. It returns `bool` for a variant without a value, and otherwise any [`View`]
//! of the value. Only an extension that holds a client's data has a size.

macro_rules! extensions {
    (
        $(#[$attribute:meta])*
        enum $name:ident of $record:ident, declared by $declaration_type:ty;
        $(
            $(#[$doc:meta])*
            $variant:ident $(($value:ty))?: $declaration:expr,
            fn $accessor:ident() -> $view:ty
            $(, size |$sized:pat_param| $size:expr)?;
        )*
    ) => {
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        $(#[$attribute])*
        pub enum $name {
            $($(#[$doc])* $variant $(($value))?,)*
        }

        impl $name {
            fn declaration_in_table(&self) -> $declaration_type {
                match self {
                    $(Self::$variant { .. } => $declaration,)*
                }
            }

            /// Bytes of a client's data in it. They count towards the backlog's size, and stay out of the history.
            pub fn client_bytes(&self) -> usize {
                $($(if let Self::$variant($sized) = self {
                    return $size;
                })?)*
                0
            }
        }

        impl $record {
            $(
                $(#[$doc])*
                pub fn $accessor(&self) -> $view {
                    table::find!(self.extensions, $name::$variant $(($value))?)
                }
            )*
        }
    };
}

/// The body of an accessor.
macro_rules! find {
    ($extensions:expr, $name:ident::$variant:ident) => {
        $extensions.contains(&$name::$variant)
    };
    ($extensions:expr, $name:ident::$variant:ident($value:ty)) => {
        table::View::<$value>::of($extensions.iter().find_map(|extension| match extension {
            $name::$variant(value) => Some(value),
            _ => None,
        }))
    };
}

pub(super) use {extensions, find};

/// A form in which an accessor returns a value of type `T` that the record may lack.
pub(super) trait View<'a, T> {
    fn of(value: Option<&'a T>) -> Self;
}

impl<'a, T: Copy> View<'a, T> for Option<T> {
    fn of(value: Option<&'a T>) -> Self {
        value.copied()
    }
}

impl<'a, T> View<'a, T> for Option<&'a T> {
    fn of(value: Option<&'a T>) -> Self {
        value
    }
}

impl<'a, T: ?Sized> View<'a, Box<T>> for Option<&'a T> {
    fn of(value: Option<&'a Box<T>>) -> Self {
        value.map(Box::as_ref)
    }
}

impl<'a> View<'a, String> for Option<&'a str> {
    fn of(value: Option<&'a String>) -> Self {
        value.map(String::as_str)
    }
}

/// A missing list is an empty one.
impl<'a, T, List: AsRef<[T]>> View<'a, List> for &'a [T] {
    fn of(value: Option<&'a List>) -> Self {
        value.map_or(&[], List::as_ref)
    }
}
