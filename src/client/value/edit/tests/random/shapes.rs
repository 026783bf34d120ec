//! Types with random values and random changes. With equal dice, the old and the new type of a pair
//! get the same change.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::fmt::Debug;
use std::hash::Hash;

#[derive(Clone)]
pub(super) struct Dice {
    state: u64,
    ids: u32,
    /// Whether the newer release draws, and so fills the fields that only it has.
    pub(super) is_newer: bool,
    /// Whether a change has edited or replaced an item of a list, which may be refused.
    pub(super) needs_guess: bool,
}

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        Self { state: seed, ids: 0, is_newer: false, needs_guess: false }
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.state = self.state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.state >> 33) as usize % end
    }

    fn id(&mut self) -> u32 {
        self.ids += 1;
        self.ids
    }

    /// The older release stores no such field, so the newer one reads 0.
    fn newer_field(&mut self) -> u8 {
        u8::draw(self) * u8::from(self.is_newer)
    }
}

pub(super) trait Shape: Debug + PartialEq + Serialize + DeserializeOwned {
    fn draw(dice: &mut Dice) -> Self;

    fn change(&mut self, dice: &mut Dice) {
        *self = Self::draw(dice);
    }
}

/// An item of a set. The types of a pair have their id first, so that both sort alike.
pub(super) trait Member: Shape + Ord + Hash {}
impl<T: Shape + Ord + Hash> Member for T {}

impl Shape for u8 {
    fn draw(dice: &mut Dice) -> Self {
        dice.below(3) as u8
    }
}

impl<T: Shape> Shape for Option<T> {
    fn draw(dice: &mut Dice) -> Self {
        (dice.below(4) > 0).then(|| T::draw(dice))
    }

    fn change(&mut self, dice: &mut Dice) {
        match self {
            None => *self = Some(T::draw(dice)),
            Some(_) if dice.below(4) == 0 => *self = None,
            Some(inner) => inner.change(dice),
        }
    }
}

impl<A: Shape, B: Shape> Shape for (A, B) {
    fn draw(dice: &mut Dice) -> Self {
        (A::draw(dice), B::draw(dice))
    }

    fn change(&mut self, dice: &mut Dice) {
        if dice.below(2) == 0 { self.0.change(dice) } else { self.1.change(dice) }
    }
}

impl<T: Shape> Shape for Vec<T> {
    fn draw(dice: &mut Dice) -> Self {
        (0..dice.below(5)).map(|_| T::draw(dice)).collect()
    }

    fn change(&mut self, dice: &mut Dice) {
        if self.is_empty() {
            return self.push(T::draw(dice));
        }
        let [at, other] = [dice.below(self.len()), dice.below(self.len())];
        let kind = dice.below(8);
        dice.needs_guess |= kind >= 6;
        match kind {
            0 => self.push(T::draw(dice)),
            1 => self.insert(at, T::draw(dice)),
            2 => drop(self.remove(at)),
            3 => self.retain(|_| dice.below(2) == 0),
            4 => self.swap(at, other),
            5 => {}
            6 => self[at].change(dice),
            _ => {
                self.remove(at);
                self.insert(other, T::draw(dice));
            }
        }
    }
}

/// A collection that changes as the list of its items does. `$prepare` gives them a fixed order.
macro_rules! like_a_list {
    ($collection:ident, $bound:ident, $prepare:expr) => {
        impl<T: $bound> Shape for $collection<T> {
            fn draw(dice: &mut Dice) -> Self {
                Self::from_iter(Vec::<T>::draw(dice))
            }

            fn change(&mut self, dice: &mut Dice) {
                let mut items = Vec::from_iter(std::mem::take(self));
                $prepare(&mut items[..]);
                items.change(dice);
                self.extend(items);
            }
        }
    };
}
like_a_list!(HashSet, Member, <[T]>::sort);
like_a_list!(BTreeSet, Member, <[T]>::sort);
like_a_list!(VecDeque, Shape, <[T]>::reverse);

macro_rules! map_shape {
    ($map:ident) => {
        impl<T: Shape> Shape for $map<u8, T> {
            fn draw(dice: &mut Dice) -> Self {
                Self::from_iter(Vec::<(u8, T)>::draw(dice))
            }

            fn change(&mut self, dice: &mut Dice) {
                let key = u8::draw(dice);
                let mut value = self.remove(&key);
                value.change(dice);
                self.extend(value.map(|value| (key, value)));
            }
        }
    };
}
map_shape!(HashMap);
map_shape!(BTreeMap);

type Seats = HashSet<(u8, u8)>;

macro_rules! enum_shape {
    ($name:ident, $($serde:tt)*) => {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        #[serde($($serde)*)]
        pub(super) enum $name {
            Both { seats: Seats, row: Vec<u8> },
            Seats { seats: Seats },
            Row { row: Vec<u8> },
        }

        impl Shape for $name {
            fn draw(dice: &mut Dice) -> Self {
                match (dice.below(3), Shape::draw(dice), Shape::draw(dice)) {
                    (0, seats, row) => Self::Both { seats, row },
                    (1, seats, _) => Self::Seats { seats },
                    (_, _, row) => Self::Row { row },
                }
            }

            fn change(&mut self, dice: &mut Dice) {
                match self {
                    _ if dice.below(3) == 0 => *self = Self::draw(dice),
                    Self::Both { seats, .. } | Self::Seats { seats } => seats.change(dice),
                    Self::Row { row } => row.change(dice),
                }
            }
        }
    };
}
enum_shape!(Tagged, tag = "type");
enum_shape!(Adjacent, tag = "type", content = "with");
enum_shape!(Untagged, untagged);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Flattened {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limit: Option<u8>,
    #[serde(flatten)]
    rest: HashMap<String, Seats>,
}

impl Shape for Flattened {
    fn draw(dice: &mut Dice) -> Self {
        let rest = Vec::<(u8, Seats)>::draw(dice).into_iter();
        let rest = rest.map(|(name, seats)| (format!("hall {name}"), seats)).collect();
        Self { limit: Shape::draw(dice), rest }
    }
}

/// A text that its type normalizes when it reads.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "String")]
pub(super) struct Lowercase(String);

impl From<String> for Lowercase {
    fn from(text: String) -> Self {
        Self(text.to_lowercase())
    }
}

impl Shape for Lowercase {
    fn draw(dice: &mut Dice) -> Self {
        Self(["a", "A", "B", "C"][dice.below(4)].to_owned())
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum OldPlan {
    Free,
    #[serde(other)]
    Unknown,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum NewPlan {
    Free,
    Team,
    Enterprise,
}

#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct OldQuota {
    #[serde(default)]
    cpu: u8,
}

#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
struct NewQuota {
    cpu: u8,
    memory: u8,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct OldUser {
    id: u32,
    seat: (u8, u8),
    plan: OldPlan,
    #[serde(default)]
    mail: u8,
    #[serde(default, skip_serializing_if = "is_default")]
    quota: OldQuota,
}

/// It has a new variant, a renamed field, and new fields in two places.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct NewUser {
    id: u32,
    seat: (u8, u8),
    plan: NewPlan,
    #[serde(alias = "mail")]
    email: u8,
    #[serde(default)]
    token: u8,
    #[serde(default, skip_serializing_if = "is_default")]
    quota: NewQuota,
}

impl Shape for OldUser {
    fn draw(dice: &mut Dice) -> Self {
        let NewUser { id, seat, email, quota, .. } = NewUser::draw(dice);
        Self { id, seat, plan: OldPlan::Free, mail: email, quota: OldQuota { cpu: quota.cpu } }
    }

    fn change(&mut self, dice: &mut Dice) {
        match dice.below(4) {
            0 => self.seat = (self.seat.1, self.seat.0),
            1 => self.plan = OldPlan::Free,
            2 => self.quota.cpu = u8::draw(dice),
            // The old release cannot set a renamed field to the value that it seems to have.
            _ => self.mail = dice.id() as u8 | 0x80,
        }
    }
}

impl Shape for NewUser {
    fn draw(dice: &mut Dice) -> Self {
        let plan = match dice.newer_field() {
            0 => NewPlan::Free,
            1 => NewPlan::Team,
            _ => NewPlan::Enterprise,
        };
        let (id, seat, email) = (dice.id(), Shape::draw(dice), u8::draw(dice));
        let quota = NewQuota { cpu: u8::draw(dice), memory: dice.newer_field() };
        Self { id, seat, plan, email, token: dice.newer_field(), quota }
    }

    fn change(&mut self, dice: &mut Dice) {
        match dice.below(4) {
            0 => self.seat = (self.seat.1, self.seat.0),
            1 => self.plan = NewPlan::Free,
            2 => self.quota.cpu = u8::draw(dice),
            _ => self.email = dice.id() as u8 | 0x80,
        }
    }
}

/// The tag comes first in the JSON, and two items can differ only in the order of `path`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(tag = "type")]
pub(super) enum OldTarget {
    Webhook { path: (u32, u32), failures: u32 },
    Chat { path: (u32, u32), failures: u32, token: u8 },
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(tag = "type")]
pub(super) enum NewTarget {
    Webhook {
        path: (u32, u32),
        failures: u32,
        #[serde(default)]
        token: u8,
    },
    Chat {
        path: (u32, u32),
        failures: u32,
        token: u8,
        #[serde(default)]
        room: u8,
    },
}

impl Shape for OldTarget {
    fn draw(dice: &mut Dice) -> Self {
        match NewTarget::draw(dice) {
            NewTarget::Webhook { path, failures, .. } => Self::Webhook { path, failures },
            NewTarget::Chat { path, failures, token, .. } => Self::Chat { path, failures, token },
        }
    }

    fn change(&mut self, dice: &mut Dice) {
        match (dice.below(3), &mut *self) {
            (0, Self::Chat { path, .. }) => *self = Self::Webhook { path: *path, failures: 0 },
            (_, Self::Webhook { failures, .. } | Self::Chat { failures, .. }) => *failures += 1,
        }
    }
}

impl Shape for NewTarget {
    fn draw(dice: &mut Dice) -> Self {
        let id = dice.id();
        let path = if id.is_multiple_of(2) { (0, id + 1) } else { (id, 0) };
        let (kind, token, newer) = (dice.below(2), u8::draw(dice), dice.newer_field());
        match kind {
            0 => Self::Webhook { path, failures: 0, token: newer },
            _ => Self::Chat { path, failures: 0, token, room: newer },
        }
    }

    fn change(&mut self, dice: &mut Dice) {
        match (dice.below(3), &mut *self) {
            (0, Self::Chat { path, .. }) => {
                *self = Self::Webhook { path: *path, failures: 0, token: 0 };
            }
            (_, Self::Webhook { failures, .. } | Self::Chat { failures, .. }) => *failures += 1,
        }
    }
}
