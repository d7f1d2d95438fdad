//! A compact value that is nearly always its default.
//!
//! There are hundreds of thousands of jobs, and most have the default requirements and retry rule. A
//! [`BoxedDefault`] then takes the space of one pointer, and is used like the value itself.
//!
//! Invariant: comparison and encoding are the same as those of the value.

use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A type with a static default value.
pub trait StaticDefault: Default + PartialEq + 'static {
    fn usual() -> &'static Self;
}

/// A `T` that is boxed unless it is the default.
#[derive(Clone, Debug)]
pub struct BoxedDefault<T>(Option<Box<T>>);

impl<T> Default for BoxedDefault<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: StaticDefault> From<T> for BoxedDefault<T> {
    fn from(value: T) -> Self {
        Self((value != *T::usual()).then(|| Box::new(value)))
    }
}

impl<T: StaticDefault> Deref for BoxedDefault<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or_else(|| T::usual())
    }
}

impl<T: StaticDefault> DerefMut for BoxedDefault<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: StaticDefault> PartialEq for BoxedDefault<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T: StaticDefault + Eq> Eq for BoxedDefault<T> {}

impl<T: StaticDefault + Serialize> Serialize for BoxedDefault<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (**self).serialize(serializer)
    }
}

impl<'de, T: StaticDefault + Deserialize<'de>> Deserialize<'de> for BoxedDefault<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::BoxedDefault;
    use crate::jobs::job::{Requirements, Retry};

    #[test]
    fn reads_compares_and_encodes_like_the_value() {
        let (usual, mut touched) = (BoxedDefault::<Retry>::default(), BoxedDefault::<Retry>::default());
        assert_eq!((usual.max_attempts, size_of_val(&usual)), (3, size_of::<usize>()));
        touched.max_attempts = 9;
        assert_ne!(usual, touched);
        touched.max_attempts = 3;
        assert_eq!(usual, touched, "boxed or not, it is the same value");
        let other = Requirements { min_cpu_cores: 4, ..Requirements::default() };
        for value in [Requirements::default(), other] {
            assert_eq!(encoded(&value), encoded(&BoxedDefault::from(value.clone())));
        }
    }

    fn encoded(value: &impl serde::Serialize) -> Vec<u8> {
        bincode::serde::encode_to_vec(value, bincode::config::standard()).unwrap()
    }
}
