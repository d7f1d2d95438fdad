//! Rights, and which of them include others.

use std::fmt;

use serde::{Deserialize, Serialize};

named_enum! {
    /// A permission of callers. `metrics` ⊂ `read` ⊂ `operate` ⊂ `admin`; `admin` also includes `submit` and `spend`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Right {
        Metrics = "metrics",
        Read = "read",
        Operate = "operate",
        Admin = "admin",
        /// To submit jobs, and to see and cancel those of the token's client.
        Submit = "submit",
        /// To submit jobs whose settlement the cluster pays for.
        Spend = "spend",
    }
}

impl Right {
    fn included(self) -> &'static [Self] {
        match self {
            Self::Metrics => &[Self::Metrics],
            Self::Read => &[Self::Metrics, Self::Read],
            Self::Operate => &[Self::Metrics, Self::Read, Self::Operate],
            Self::Admin => &Self::ALL,
            Self::Submit => &[Self::Submit],
            Self::Spend => &[Self::Spend],
        }
    }

    fn bit(self) -> u8 {
        match self {
            Self::Metrics => 1,
            Self::Read => 1 << 1,
            Self::Operate => 1 << 2,
            Self::Admin => 1 << 3,
            Self::Submit => 1 << 4,
            Self::Spend => 1 << 5,
        }
    }
}

/// A set of rights, with all that they include.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Rights(u8);

impl Rights {
    pub fn of(rights: impl IntoIterator<Item = Right>) -> Self {
        Self(rights.into_iter().flat_map(Right::included).fold(0, |bits, right| bits | right.bit()))
    }

    pub fn has(self, right: Right) -> bool {
        self.0 & right.bit() != 0
    }

    /// The shortest list with the same meaning.
    pub fn listed(self) -> Vec<Right> {
        let held = || Right::ALL.into_iter().filter(|right| self.has(*right));
        let is_included = |right: Right| held().any(|other| other != right && other.included().contains(&right));
        held().filter(|right| !is_included(*right)).collect()
    }

    /// Whether it is not empty and complete, as [`Self::of`] makes it.
    pub(crate) fn is_sound(self) -> bool {
        self.0 != 0 && Self::of(Right::ALL.into_iter().filter(|right| self.has(*right))) == self
    }
}

impl fmt::Debug for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.listed().into_iter().map(Right::as_str).collect();
        f.write_str(&names.join("+"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_include_others_and_are_listed_without_them() {
        let operate = Rights::of([Right::Submit, Right::Operate]);
        let held: Vec<_> = Right::ALL.into_iter().filter(|right| operate.has(*right)).collect();
        assert_eq!(held, [Right::Metrics, Right::Read, Right::Operate, Right::Submit]);
        assert_eq!(operate.listed(), [Right::Operate, Right::Submit]);
        assert_eq!(Rights::of([Right::Admin]).listed(), [Right::Admin]);
        assert!(Right::ALL.into_iter().all(|right| Rights::of([Right::Admin]).has(right)));
        assert!(
            operate.is_sound() && !Rights::default().is_sound() && !Rights(8).is_sound() && !Rights(255).is_sound()
        );
    }
}
