//! The things that an attempt is billed for. Each is estimated by itself.

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Parts<T> {
    /// Paid attempts: each costs the fixed price.
    pub attempts: T,
    pub ms: T,
    /// Tokens in, for each one that was estimated.
    pub input: T,
    pub output: T,
}

pub(super) type Usage = Parts<f64>;

impl<T: Copy> Parts<T> {
    pub const fn all(value: T) -> Self {
        Self { attempts: value, ms: value, input: value, output: value }
    }

    pub fn map<U>(self, change: impl Fn(T) -> U) -> Parts<U> {
        self.zip(self, |own, _| change(own))
    }

    pub fn zip<U, V>(self, other: Parts<U>, join: impl Fn(T, U) -> V) -> Parts<V> {
        let (attempts, ms) = (join(self.attempts, other.attempts), join(self.ms, other.ms));
        Parts { attempts, ms, input: join(self.input, other.input), output: join(self.output, other.output) }
    }
}
