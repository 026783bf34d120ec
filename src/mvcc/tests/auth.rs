//! Tests of users and roles in the state machine: a model that checks key by key, and the owners of leases and clients.

use super::backups::{backup, restore};
use super::kit::{Lab, MAP_BYTES, is_thorough, single, txn};
use crate::api::auth::{Caller, PasswordHash, PolicyChange, TOKEN_TICKS, TokenChange, TokenDigest};
use crate::api::level::Level;
use crate::api::{Applied, Command, EncodedProposal, Proposal, RequestOrigin, check_txn};
use crate::codec::layout::Layout;
use crate::error::{LoginRefusal, MissingRight, PolicyRefusal, Reason};
use crate::mvcc::dedup::Outcome;
use crate::mvcc::{Core, EntryBody, SnapshotLoader, SnapshotReader};
use crate::types::{
    Access, AccessRole, Compare, KeyRange, LeaseId, Op, OpKind, Permission, Policy, TxnOp, User,
    limits,
};
use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::Config;
use std::time::Duration;

const GRANT: Command = Command::Grant { id: None, ttl: Duration::from_secs(60) };

fn change(change: PolicyChange) -> Command {
    Command::Policy(Box::new(change))
}

impl Lab {
    /// A state with authentication on. The user `ann` may read and write below `a`, and `bob` below `b`.
    fn protected() -> Self {
        let mut lab = Self::new();
        lab.apply(Command::RaiseLevel { level: Level::AUTH }).unwrap();
        let own = |name: &str| Permission::read_write(KeyRange::prefix(&name[..1]));
        let policy =
            ["ann", "bob"].into_iter().fold(Policy::new().user(User::root()), |all, name| {
                all.role(AccessRole::new(name).allow(own(name))).user(User::new(name).role(name))
            });
        lab.apply(change(PolicyChange::Apply(policy))).unwrap();
        lab.apply(change(PolicyChange::Enable)).unwrap();
        lab
    }

    fn user(&self, name: &str) -> Caller {
        self.view().policy().user(name).unwrap().by_password()
    }

    fn by(&mut self, caller: Caller, proposal: impl Into<EncodedProposal>) -> Outcome {
        let mut proposal = proposal.into();
        proposal.caller = Some(caller);
        let entry = self.entry(EntryBody::Command(proposal));
        self.store().apply(&[entry]).unwrap().outcomes.remove(0).unwrap()
    }

    fn change(&mut self, what: PolicyChange) -> Result<(), Reason> {
        self.by(Caller::Member, change(what)).map(drop)
    }

    fn lease_of(&mut self, caller: Caller) -> LeaseId {
        let Ok(Applied::Granted { id, .. }) = self.by(caller, GRANT) else { panic!() };
        id
    }

    fn client_of(&mut self, caller: Caller) -> u64 {
        let Ok(Applied::Registered { client, .. }) = self.by(caller, Command::Register) else {
            panic!()
        };
        client
    }

    fn token(&self, number: u128) -> Option<Caller> {
        let core = Core::new(self.store().clone(), 0).unwrap();
        core.state_version().tokens().caller(TokenDigest((number, 0)))
    }
}

fn add_token(number: u128, caller: Caller) -> Command {
    Command::Tokens(Box::new(TokenChange::Add { digest: TokenDigest((number, 0)), caller }))
}

fn write(client: u64, sequence: u64, op: Op) -> Proposal {
    let origin = RequestOrigin { client, sequence, lowest_outstanding: 1, again: false };
    Proposal { origin: Some(origin), command: single(op) }
}

fn is_denied<T>(outcome: &Result<T, Reason>) -> bool {
    matches!(outcome, Err(Reason::PermissionDenied { .. }))
}

/// All words of one or two letters. The ranges of the model begin and end at these, or right after them.
fn words() -> Vec<Vec<u8>> {
    let letters = || b"abc".iter().copied();
    let two = letters().flat_map(|first| letters().map(move |second| vec![first, second]));
    letters().map(|letter| vec![letter]).chain(two).collect()
}

/// One key from each interval between two possible bounds, so that a check of these keys covers all keys.
fn sample_keys() -> Vec<Vec<u8>> {
    let around = |word: Vec<u8>| {
        let above = KeyRange::prefix(&word).end().unwrap().to_vec();
        [[&word[..], &[0]].concat(), word, above]
    };
    words().into_iter().flat_map(around).chain([vec![1]]).collect()
}

fn word() -> impl Strategy<Value = Vec<u8>> {
    prop::sample::select(words())
}

fn range() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        3 => word().prop_map(KeyRange::key),
        4 => word().prop_map(KeyRange::prefix),
        3 => (word(), word()).prop_map(|(a, b)| KeyRange::from(a.clone().min(b.clone())..a.max(b))),
        1 => word().prop_map(|start| KeyRange::from(start..)),
        1 => Just(KeyRange::all()),
    ]
    .prop_filter("not empty", |range| !range.is_empty())
}

fn transaction() -> impl Strategy<Value = TxnOp> {
    let with_prev = |op: Op, prev: bool| if prev { op.prev() } else { op };
    let leaf = prop_oneof![
        (word(), any::<bool>()).prop_map(move |(key, prev)| with_prev(Op::put(key, "v"), prev)),
        (range(), any::<bool>()).prop_map(move |(keys, prev)| with_prev(Op::delete(keys), prev)),
        word().prop_map(Op::get),
        range().prop_map(Op::range),
    ];
    let parts = |op: BoxedStrategy<Op>| {
        let when = prop::collection::vec(range().prop_map(Compare::exists), 0..2);
        (when, prop::collection::vec(op.clone(), 0..3), prop::collection::vec(op, 0..2))
    };
    let op =
        leaf.prop_recursive(3, 6, 2, move |op| parts(op).prop_map(|(a, b, c)| Op::txn(a, b, c)));
    parts(op.boxed()).prop_map(|(when, then, otherwise)| txn(when, then, otherwise))
}

fn role() -> impl Strategy<Value = Vec<(KeyRange, Access)>> {
    let access = prop::sample::select(vec![
        Access::Read,
        Access::Write,
        Access::ReadWrite,
        Access::ReadWrite,
    ]);
    prop::collection::vec((range(), access), 0..6)
}

/// The model: every key that any part of the transaction can read or write needs a grant that contains it.
fn model_allows(grants: &[(KeyRange, Access)], txn: &TxnOp) -> bool {
    let has = |range: &KeyRange, is: fn(Access) -> bool| {
        let mut keys = sample_keys().into_iter().filter(|key| range.contains(key));
        keys.all(|key| grants.iter().any(|(own, access)| is(*access) && own.contains(&key)))
    };
    let reads = |range: &KeyRange| has(range, Access::reads);
    let writes =
        |range: &KeyRange, prev: bool| has(range, Access::writes) && (!prev || reads(range));
    txn.when.iter().all(|compare| reads(&compare.range))
        && txn.then.iter().chain(&txn.otherwise).all(|op| match &op.0 {
            OpKind::Put(put) => writes(&KeyRange::key(&put.key), put.prev),
            OpKind::Delete(delete) => writes(&delete.range, delete.prev),
            OpKind::Get(get) => reads(&KeyRange::key(&get.key)),
            OpKind::Range(range) => reads(&range.range),
            OpKind::Txn(nested) => model_allows(grants, nested),
        })
}

#[test]
fn random_policies_and_nested_transactions_agree_with_a_model_that_checks_key_by_key() {
    let cases = if is_thorough() { 5000 } else { 120 };
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let (lab, counts) = (std::cell::RefCell::new(Lab::protected()), std::cell::Cell::new((0, 0)));
    let roles = prop::collection::vec((role(), prop::bool::weighted(0.8)), 1..4);
    proptest!(config, |(roles in roles, all in prop::collection::vec(transaction(), 12))| {
        let lab = &mut *lab.borrow_mut();
        let (mut policy, mut user, mut grants) = (Policy::new().user(User::root()), User::new("ann"), Vec::new());
        for (number, (permissions, is_granted)) in roles.into_iter().enumerate() {
            let each = permissions.iter().cloned().map(|(range, access)| Permission::Keys { range, access });
            policy = policy.role(each.fold(AccessRole::new(number.to_string()), AccessRole::allow));
            if is_granted {
                user = user.role(number.to_string());
                grants.extend(permissions);
            }
        }
        lab.change(PolicyChange::Apply(policy.user(user))).unwrap();
        for txn in all.into_iter().filter(|txn| check_txn(txn).is_ok()) {
            let (is_allowed, before) = (model_allows(&grants, &txn), lab.view().hash());
            let outcome = lab.by(lab.user("ann"), Command::Txn(txn.clone()));
            prop_assert_eq!(is_denied(&outcome), !is_allowed, "{:?} {:?}", txn, outcome);
            prop_assert!(is_allowed || lab.view().hash() == before, "a denied write has changed the state");
            let (allowed, denied) = counts.get();
            counts.set((allowed + u32::from(is_allowed), denied + u32::from(!is_allowed)));
        }
    });
    assert!(counts.get().0 > 200 && counts.get().1 > 200, "{counts:?}");
    lab.borrow().view().verify().unwrap();
}

#[test]
fn a_plain_put_is_checked_and_its_denial_names_user_key_and_right() {
    let mut lab = Lab::protected();
    let put = EncodedProposal::from(single(Op::put("b1", "v")));
    assert!(put.plain_put().is_some());
    let denial = lab.by(lab.user("ann"), put).unwrap_err().to_string();
    assert!(denial.contains("user \"ann\" lacks `write key b1`"), "{denial}");
    assert_eq!(lab.get("b1"), None);
}

#[test]
fn an_entry_without_a_caller_has_no_effect_and_keeps_no_answer() {
    let mut lab = Lab::protected();
    let (ann, put) = (lab.user("ann"), || Op::put("a1", "v"));
    let client = lab.client_of(ann);
    let entry = lab.entry(EntryBody::Command(write(client, 1, put()).into()));
    let outcome = lab.store().apply(&[entry]).unwrap().outcomes.remove(0);
    assert_eq!((outcome, lab.get("a1")), (Some(Err(Reason::CallerMissing)), None));
    lab.by(ann, write(client, 1, put())).unwrap();
    // The leader's own commands need neither a caller nor a token.
    let lease = lab.lease_of(ann);
    let expired =
        lab.apply(Command::Expire { deciding_term: super::kit::TERM, leases: vec![lease] });
    assert!(matches!(expired, Ok(Applied::Expired { leases, .. }) if leases == [lease]));
}

#[test]
fn a_client_id_serves_only_its_owner_and_a_retry_gets_its_answer_after_a_revocation() {
    let mut lab = Lab::protected();
    let (ann, bob) = (lab.user("ann"), lab.user("bob"));
    let (own, of_member) = (lab.client_of(ann), lab.client_of(Caller::Member));
    lab.by(ann, write(own, 1, Op::put("a1", "secret"))).unwrap();
    let first = lab.by(ann, write(own, 2, Op::put("a1", "new").prev())).unwrap();
    for client in [own, of_member] {
        assert_eq!(lab.by(bob, write(client, 2, Op::put("b", ""))), Err(Reason::ClientForgotten));
    }
    lab.by(bob.local(), write(of_member, 1, Op::put("b", ""))).unwrap();

    let (user, role) = ("ann".to_owned(), "ann".to_owned());
    lab.change(PolicyChange::RevokeRole { user: user.clone(), role: role.clone() }).unwrap();
    assert_eq!(lab.by(ann, write(own, 2, Op::put("a1", "new").prev())), Ok(first));
    assert!(is_denied(&lab.by(ann, write(own, 3, Op::put("a1", "late")))));
    // A write that was reported as denied stays denied.
    lab.change(PolicyChange::GrantRole { user, role }).unwrap();
    assert!(is_denied(&lab.by(ann, write(own, 3, Op::put("a1", "late")))));
    lab.view().verify().unwrap();
}

#[test]
fn kept_denials_never_make_the_row_of_a_client_too_large_for_a_snapshot() {
    let mut lab = Lab::protected();
    let ann = lab.user("ann");
    let (client, key) = (lab.client_of(ann), vec![b'z'; limits::KEY_BYTES_MAX]);
    let denied = |sequence| write(client, sequence, Op::put(key.clone(), ""));
    let entries = (1..=limits::OUTSTANDING_MAX as u64).map(|sequence| {
        let mut proposal = EncodedProposal::from(denied(sequence));
        proposal.caller = Some(ann);
        lab.entry(EntryBody::Command(proposal))
    });
    let entries: Vec<_> = entries.collect();
    lab.store().apply(&entries).unwrap();
    let short = Reason::PermissionDenied { user: None, needs: MissingRight::NotKept };
    assert_eq!(lab.by(ann, denied(4000)), Err(short));
    backup(lab.view());
}

#[test]
fn a_lease_serves_its_owner_and_those_who_may_write_all_its_keys() {
    let mut lab = Lab::protected();
    let (ann, bob) = (lab.user("ann"), lab.user("bob"));
    let (empty, used, of_member) =
        (lab.lease_of(ann), lab.lease_of(ann), lab.lease_of(Caller::Member));
    lab.by(ann, single(Op::put("a1", "").lease(used))).unwrap();
    for lease in [empty, used, of_member] {
        assert!(is_denied(&lab.by(bob, Command::Revoke(lease))));
        let attach = Op::txn([], [], [Op::put("b1", "").lease(lease)]);
        assert!(is_denied(&lab.by(bob, single(attach))), "also in a branch that is not taken");
    }
    // The owner needs no right to the keys that others have attached.
    lab.by(Caller::Member, single(Op::put("b2", "").lease(empty))).unwrap();
    lab.by(ann, single(Op::put("a2", "").lease(empty))).unwrap();
    lab.by(ann, Command::Revoke(empty)).unwrap();
    lab.change(PolicyChange::Grant { role: "bob".into(), permission: Permission::write("a1") })
        .unwrap();
    lab.by(bob, Command::Revoke(used)).unwrap();

    // A lease from before authentication has no owner, and follows etcd's rule.
    lab.change(PolicyChange::Disable).unwrap();
    let old = lab.grant();
    lab.apply(change(PolicyChange::Enable)).unwrap();
    lab.by(ann, single(Op::put("a3", "").lease(old))).unwrap();
    assert!(is_denied(&lab.by(bob, Command::Revoke(old))));
    lab.view().verify().unwrap();
}

#[test]
fn a_change_of_the_policy_ends_only_the_logins_and_tokens_that_it_concerns() {
    let mut lab = Lab::protected();
    let (ann, bob) = (lab.user("ann"), lab.user("bob"));
    let named = || User::new("ann").role("ann").certificate_name("Ann.Example.org");
    lab.change(PolicyChange::UpdateUser(named())).unwrap();
    let names = ["ann.example.org".to_owned()];
    let by_name = lab.view().policy().caller_of_certificate(Some("bob"), &names).unwrap();
    lab.by(Caller::Member, add_token(1, ann)).unwrap();
    lab.by(Caller::Member, add_token(2, bob)).unwrap();
    let valid = |lab: &Lab| [ann, by_name, bob].map(|it| lab.view().policy().rights(it).is_ok());

    let (same, revision) = (lab.view().policy().export(), lab.view().policy().revision());
    lab.change(PolicyChange::Apply(same.clone())).unwrap();
    assert_eq!(lab.view().policy().revision(), revision);
    lab.change(PolicyChange::Apply(same.user(User::new("eve")))).unwrap();
    assert_eq!((valid(&lab), lab.token(1)), ([true; 3], Some(ann)));

    let password = PasswordHash(Bytes::from_static(b"new"));
    lab.change(PolicyChange::SetPassword { user: "ann".into(), password }).unwrap();
    assert_eq!((valid(&lab), lab.token(1), lab.token(2)), ([false, true, true], None, Some(bob)));
    lab.change(PolicyChange::UpdateUser(User::new("ann"))).unwrap();
    assert_eq!(valid(&lab), [false, false, true]);

    lab.change(PolicyChange::RemoveUser("bob".into())).unwrap();
    lab.change(PolicyChange::AddUser { user: User::new("bob").role("bob"), password: None })
        .unwrap();
    assert_eq!(lab.by(bob, GRANT), Err(LoginRefusal::Ended.into()), "ids are not reused");
    assert_eq!(lab.by(Caller::Member, add_token(3, bob)), Err(LoginRefusal::Ended.into()));
    lab.view().verify().unwrap();
}

#[test]
fn a_refused_change_leaves_the_policy_as_it_was() {
    use PolicyRefusal::*;
    let mut lab = Lab::protected();
    lab.change(PolicyChange::UpdateUser(User::new("ann").certificate_name("a.example"))).unwrap();
    let text = |text: &str| text.to_owned();
    let add = |user: User| PolicyChange::AddUser { user, password: None };
    let before = lab.view().hash();
    for (what, refusal) in [
        (add(User::new("ann")), UserExists),
        (add(User::new("eve").role("none")), RoleNotFound),
        (add(User::new("eve").subject("none", "eve")), IssuerNotFound),
        (add(User::new("eve").certificate_name("A.example")), NameTaken),
        (add(User::new(" eve")), Invalid),
        (PolicyChange::AddRole(AccessRole::new("bob")), RoleExists),
        (PolicyChange::RemoveUser(text("eve")), UserNotFound),
        (PolicyChange::RemoveUser(text("root")), RootIsNeeded),
        (PolicyChange::RemoveRole(text("root")), RootIsNeeded),
        (PolicyChange::RevokeRole { user: text("root"), role: text("root") }, RootIsNeeded),
        (PolicyChange::Apply(Policy::new()), RootIsNeeded),
        (PolicyChange::RevokeRole { user: text("bob"), role: text("ann") }, RoleNotGranted),
        (
            PolicyChange::Revoke { role: text("bob"), permission: Permission::read("b") },
            PermissionNotGranted,
        ),
    ] {
        assert_eq!(lab.change(what.clone()), Err(refusal.into()), "{what}");
    }
    assert!(is_denied(&lab.by(lab.user("bob"), change(PolicyChange::Disable))));
    assert!(is_denied(&lab.by(lab.user("bob"), add_token(1, lab.user("root")))));
    assert_eq!(lab.view().hash(), before);

    let many = |prefix: &str| (0..600).map(|it| format!("{prefix}{it:0>1000}")).collect::<Vec<_>>();
    let large =
        |name: &str| add(many(name).into_iter().fold(User::new(name), User::certificate_name));
    lab.change(large("x")).unwrap();
    assert_eq!(lab.change(large("y")), Err(TooLarge.into()));

    let mut open = Lab::new();
    assert_eq!(open.apply(change(add(User::root()))), Err(Invalid.into()), "below level 3");
    open.apply(Command::RaiseLevel { level: Level::AUTH }).unwrap();
    assert_eq!(open.apply(change(PolicyChange::Enable)), Err(NoRootUser.into()));
    open.apply(Command::SpaceAlarm { is_raised: true }).unwrap();
    open.apply(change(add(User::new("root")))).expect("a change needs no space");
    assert_eq!(open.apply(change(PolicyChange::Enable)), Err(NoRootRole.into()));
}

#[test]
fn idle_tokens_end_and_a_user_with_many_tokens_replaces_only_its_own() {
    let mut lab = Lab::protected();
    let (ann, bob) = (lab.user("ann"), lab.user("bob"));
    let mut entries = Vec::new();
    for number in 0..limits::TOKENS_MAX as u128 + 2 {
        let mut proposal =
            EncodedProposal::from(add_token(number, if number == 0 { ann } else { bob }));
        proposal.caller = Some(Caller::Member);
        entries.push(lab.entry(EntryBody::Command(proposal)));
    }
    lab.store().apply(&entries).unwrap();
    assert_eq!([0, 1, 2, 3].map(|it| lab.token(it)), [Some(ann), None, None, Some(bob)]);

    let tick =
        |lab: &mut Lab| lab.apply(Command::TokenTick { deciding_term: super::kit::TERM }).unwrap();
    assert_eq!(lab.apply(Command::TokenTick { deciding_term: 99 }), Err(Reason::LeaderChanged));
    (0..=TOKEN_TICKS).for_each(|_| drop(tick(&mut lab)));
    let used = Command::Tokens(Box::new(TokenChange::Used(vec![TokenDigest((3, 0))])));
    lab.by(Caller::Member, used).unwrap();
    assert_eq!(lab.token(0), Some(ann));
    tick(&mut lab);
    assert_eq!([0, 3, 4].map(|it| lab.token(it)), [None, Some(bob), None]);
    lab.view().verify().unwrap();
}

#[test]
fn a_snapshot_has_the_policy_and_the_tokens_and_a_restore_keeps_only_the_policy() {
    let mut lab = Lab::protected();
    let (ann, bob) = (lab.user("ann"), lab.user("bob"));
    let lease = lab.lease_of(ann);
    lab.client_of(ann);
    lab.by(Caller::Member, add_token(1, ann)).unwrap();
    lab.reopen();

    let dir = tempfile::tempdir().unwrap();
    let (mut reader, mut loader) =
        (SnapshotReader::new(lab.view()), SnapshotLoader::new(dir.path(), MAP_BYTES).unwrap());
    while let Some(chunk) = reader.next_chunk(100).unwrap() {
        loader.push(&chunk).unwrap();
    }
    let loaded = Core::new(loader.finish().unwrap(), 0).unwrap().state_version();
    assert_eq!(
        (loaded.hash(), loaded.tokens().caller(TokenDigest((1, 0)))),
        (lab.view().hash(), Some(ann))
    );
    assert!(loaded.policy().is_enabled());

    let (_dir, restored) = restore(&backup(lab.view()).0, 1000).unwrap();
    assert!(Core::new(restored.clone(), 0).unwrap().state_version().tokens().is_empty());
    let view = restored.view().unwrap();
    assert!(view.policy().is_enabled());
    let may_use =
        |caller| view.require_lease(&view.policy().rights(caller).unwrap(), lease).unwrap();
    assert!(may_use(ann) == Ok(true) && is_denied(&may_use(bob)));
}

#[test]
fn a_proposal_with_a_caller_and_the_rows_of_level_3_keep_their_bytes() {
    let mut lab = Lab::protected();
    let ann = lab.user("ann");
    let mut proposal = EncodedProposal::from(change(PolicyChange::Enable));
    proposal.caller = Some(ann);
    let golden = [&[2, 3][..], &4_u64.to_be_bytes(), &[1], &[0; 8], &[0], &[1, 0, 11, 1]].concat();
    assert_eq!((proposal.to_bytes(), proposal.size_hint()), (golden.clone().into(), golden.len()));
    assert_eq!(EncodedProposal::from_bytes(golden.into()).unwrap(), proposal);

    lab.lease_of(ann);
    lab.client_of(ann);
    lab.by(Caller::Member, add_token(1, ann)).unwrap();
    // The hash covers the encoded policy, token, lease and client.
    assert_eq!(format!("{:032x}", lab.view().hash()), "4e553ddba42a8269e01a767f3763d02f");
}
