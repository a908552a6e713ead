//! Which hosts a cluster gains and loses on the way to its shape. Pure, and repeatable at any point.
//!
//! A role's oldest hosts fill the shape. Any others are extras: the spare of a replacement, or those of a failed update.

mod surplus;

use config::roles::Role;

pub(crate) use self::surplus::Review;
use crate::decisions::gate::{self, Asset};
use crate::decisions::limits;
use crate::driver::NodeFacts;
use crate::model::clock::Millis;
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Cluster, KeptHost, Phase, Shape, Slot, SlotState, Stage};
use crate::model::situation::Situation;

/// Adds slots until the shape is filled, and one more for the role `spare`. Drops slots that need no host any more.
pub(crate) fn grow(cluster: &mut Cluster, shape: &Shape, spare: Option<Role>) {
    for role in Role::ALL {
        let slots = cluster.slots.iter_mut();
        let slots = slots.filter(|it| it.role == role && it.state != SlotState::Releasing);
        let (acquired, empty): (Vec<_>, Vec<_>) = slots.partition(|it| it.host.is_some());
        let wanted = shape.count(role) + usize::from(spare == Some(role));
        let mut missing = wanted.saturating_sub(acquired.len());
        for slot in empty {
            match missing > 0 && slot.initial_size == shape.size_of(role) {
                true => missing -= 1,
                false => slot.state = SlotState::Releasing,
            }
        }
        for _ in 0..missing {
            cluster.slots_created += 1;
            let name = Slot::name_of(role, cluster.slots_created);
            cluster
                .slots
                .push(Slot::new(name, role, shape.size_of(role)));
        }
    }
}

/// As [`grow`], unless a missing host was discarded and its substitute exceeds the daily limit.
pub(crate) fn grow_within_limit(
    cluster: &mut Cluster,
    shape: &Shape,
    spare: Option<Role>,
    now: Millis,
) -> Result<(), Failure> {
    if std::mem::take(&mut cluster.awaits_substitute) && !is_filled(cluster, shape) {
        limits::check_substitutions(cluster, now)?;
        limits::count_substitution(cluster, now);
    }
    grow(cluster, shape, spare);
    Ok(())
}

/// Whether a host may have to go, which takes a [`Review`].
pub(crate) fn needs_review(cluster: &Cluster, shape: &Shape) -> bool {
    let has_extras = |role: &Role| cluster.members(*role).count() > shape.count(*role);
    let is_in_doubt = |it: &Slot| it.is_departing() || (it.is_member() && it.cannot_join());
    cluster.phase == Phase::Running
        && (Role::ALL.iter().any(has_extras) || cluster.slots.iter().any(is_in_doubt))
}

/// Whether the shape is filled, and no host is joining or leaving.
pub(crate) fn is_complete(cluster: &Cluster, shape: &Shape) -> bool {
    let is_moving = |it: &Slot| it.is_departing() || (it.is_member() && it.stage != Stage::Joined);
    is_filled(cluster, shape) && !cluster.slots.iter().any(is_moving)
}

fn is_filled(cluster: &Cluster, shape: &Shape) -> bool {
    Role::ALL
        .iter()
        .all(|it| cluster.members(*it).count() >= shape.count(*it))
}

/// Charges a failed apply to the hosts that were joining, and discards the unused ones that cannot.
pub(crate) fn charge(cluster: &mut Cluster, shape: &Shape, failure: &Failure, at: &Situation<'_>) {
    use FailureKind::{Incomplete, Invalid, Step, Timeout, Unreachable};
    if !matches!(
        failure.kind,
        Incomplete | Invalid | Step | Timeout | Unreachable
    ) {
        return;
    }
    let is_any =
        failure.nodes.is_empty() && failure.kind != Invalid && cluster.phase == Phase::Running;
    for index in 0..cluster.slots.len() {
        let slot = &mut cluster.slots[index];
        if !slot.is_member()
            || slot.stage == Stage::Joined
            || !(is_any || failure.nodes.contains(&slot.name))
        {
            continue;
        }
        slot.join_failures += 1;
        if failure.kind == Invalid && slot.stage == Stage::Unused {
            slot.unfit = Some(failure.message.clone());
        }
        let slot = &cluster.slots[index];
        // At the limit, a new cluster keeps the host, and fails with its error. In a running one, it would block all repairs.
        let may_discard =
            cluster.phase == Phase::Running || limits::check_substitutions(cluster, at.now).is_ok();
        if may_discard
            && slot.cannot_join()
            && gate::decide(cluster, Asset::Node(slot, &NodeFacts::default()), at).is_ok()
        {
            take_out(cluster, shape, index, SlotState::Releasing, at);
        }
    }
}

/// Sets aside the hosts that have left with data that no backup has.
pub(crate) fn keep_for_data(cluster: &mut Cluster, now: Millis) {
    let has_data = |it: &mut Slot| it.state == SlotState::Releasing && it.has_unsaved_data();
    for slot in cluster.slots.extract_if(.., has_data) {
        let awaits_consent = slot.needs_consent();
        cluster.kept_hosts.extend(slot.host.map(|host| KeptHost {
            node: slot.name,
            host,
            claims: slot.rolled_back,
            since: now,
            is_given_up: false,
            awaits_consent,
            is_backed_up: slot.is_backed_up,
            has_returned: false,
            disk: slot.disk,
            machine: slot.machine,
        }));
    }
}

/// Takes a slot out of service. Giving up a host that the shape needs is a substitution.
pub(crate) fn take_out(
    cluster: &mut Cluster,
    shape: &Shape,
    index: usize,
    state: SlotState,
    at: &Situation<'_>,
) {
    let slot = &mut cluster.slots[index];
    slot.state = state;
    let role = slot.role;
    if state == SlotState::Releasing && cluster.members(role).count() < shape.count(role) {
        match limits::check_substitutions(cluster, at.now) {
            Ok(()) => limits::count_substitution(cluster, at.now),
            Err(_) => cluster.awaits_substitute = true,
        }
    }
}
