//! A year of 1,000 names on three routers. `schedule`, `outcome`, `timing` and `fault` make every
//! decision; the clock, the store and the CAs are models. `GATEHOUSE_SEED` selects another year.
//!
//! Time jumps to the next name that is due. One router then plans and runs its jobs, so races for a
//! lock are left to the end-to-end tests.

mod ca;

use std::collections::{BTreeMap, BTreeSet};

use config::router::AcmeLimits;
use registry::acme::{Ca, Certificate, Change, EncryptionKeys, Name, Records, Sealed};

use super::fault::{Fault, Setback};
use super::outcome::{Claim, note_outage, share_pause};
use super::schedule::{Job, Rules};
use super::tests::write;
use super::timing::{Advice, DAY, HOUR, Validity, advise, renew_at};
use super::wanted::Wanted;
use ca::ModelCa;

const START: u64 = 1_800_000_000;
const END: u64 = START + 365 * DAY;
/// Seconds that a round of jobs takes; a dead router's lock has expired by then.
const ROUND: u64 = 15;
const NAMES: usize = 1000;
/// This name, of the largest tenant, never validates.
const BROKEN: usize = 0;
/// The CA's window for this name is always in the past.
const LOOPING: usize = 1;
/// These names, of one tenant, get six-day certificates without renewal information. They need
/// more renewals than the smallest budget allows.
const SHORT_LIVED: std::ops::Range<usize> = 940..NAMES;

struct Random(u64);

impl Random {
    fn fraction(&mut self) -> f64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn below(&mut self, end: u64) -> u64 {
        (self.fraction() * end as f64) as u64
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }
}

struct World {
    now: u64,
    random: Random,
    limits: AcmeLimits,
    routers: [Rules; 3],
    records: Records,
    names: Vec<Wanted>,
    /// When each name is next looked at.
    queue: BTreeSet<(u64, usize)>,
    cas: [ModelCa; 2],
    accounts: [u32; 2],
    /// When the primary CA revokes every certificate.
    revocation: u64,
    /// When each order that a CA could still complete was placed.
    open: BTreeMap<(usize, Ca), u64>,
    key: Sealed,
    counts: BTreeMap<String, u32>,
}

impl World {
    fn new(orders_per_tenant: u32, fallback_after: Option<u64>) -> Self {
        let seed = std::env::var("GATEHOUSE_SEED").map_or(1, |it| it.parse().unwrap());
        let limits = AcmeLimits {
            orders_per_owner: None,
            orders_per_tenant,
            certificates_per_tenant: 20,
            new_orders: 150,
        };
        let mut rules = Rules::new(limits, START);
        rules.fallback_after = fallback_after;
        // One tenant has 100 names under one domain; most others have 10.
        let name = |at: usize| {
            let tenant = format!(
                "t{}",
                if at < 100 {
                    0
                } else {
                    at.min(SHORT_LIVED.start) / 10
                }
            );
            Wanted {
                name: format!("{at:03}.{tenant}.test"),
                tenant: tenant.into(),
                owner: None,
                served: None,
            }
        };
        let mut random = Random(seed);
        let keys = EncryptionKeys::parse(&[b'1'; 64]).unwrap();
        Self {
            now: START,
            limits,
            routers: [rules.clone(), rules.clone(), rules],
            records: Records::default(),
            names: (0..NAMES).map(name).collect(),
            queue: (0..NAMES)
                .map(|at| (START + random.below(30 * DAY), at))
                .collect(),
            cas: Default::default(),
            accounts: [0; 2],
            revocation: START + 100 * DAY + random.below(10 * DAY),
            open: BTreeMap::new(),
            key: keys.seal("", b"").unwrap(),
            counts: BTreeMap::new(),
            random,
        }
    }

    fn live_a_year(&mut self, long_outage: u64) {
        self.add_outages(&[20, 55, 70, 85, 160, 175]);
        self.run_until(self.revocation + 2 * DAY);
        for wanted in &self.names[LOOPING + 1..SHORT_LIVED.start] {
            let certificate = self.records.name(&wanted.name).certificate.unwrap();
            let is_good = certificate.ca == Ca::Fallback || certificate.issued >= self.revocation;
            assert!(is_good, "{} is still revoked", wanted.name);
        }
        self.run_until(START + 165 * DAY);
        self.cas[0].account += 1;
        self.open.clear();

        // The operator moves to another CA, which has no records.
        let moved = START + 200 * DAY + self.random.below(25 * DAY);
        self.run_until(moved);
        (self.cas[0], self.accounts[0]) = (ModelCa::default(), 0);
        self.records = Records::default();
        self.open.clear();
        (0..3).for_each(|router| self.restart(router));
        self.queue = (0..NAMES).map(|at| (moved, at)).collect();
        self.add_outages(&[240, 340]);
        self.cas[0]
            .outages
            .push(moved + 55 * DAY..moved + 55 * DAY + long_outage);
        self.run_until(END);

        for wanted in &self.names[BROKEN + 1..] {
            assert!(
                wanted.served.is_some_and(|it| END < it.not_after),
                "{wanted:?}"
            );
        }

        assert!(self.counts["renewals of the looping name"] < 70);
        for event in [
            "crash",
            "resumed",
            "maintenance",
            "replica lags",
            "account is deactivated",
        ] {
            assert!(self.counts.contains_key(event), "the year had no {event:?}");
        }
    }

    fn add_outages(&mut self, days: &[u64]) {
        for day in days {
            let start = START + day * DAY + self.random.below(DAY);
            self.cas[0]
                .outages
                .push(start..start + self.random.below(12 * HOUR));
        }
    }

    fn run_until(&mut self, end: u64) {
        let (mut awake, empty) = (Vec::new(), Name::default());
        while self.now < end {
            while self.queue.first().is_some_and(|it| it.0 <= self.now) {
                awake.push(self.names[self.queue.pop_first().unwrap().1].clone());
            }
            let router = self.random.below(3) as usize;
            let plan = self.routers[router].plan(&awake, &self.records, &BTreeMap::new(), self.now);
            for (job, wanted) in &plan.jobs {
                match job {
                    Job::RenewalInfo => self.ask_for_advice(wanted),
                    _ => self.attempt(router, wanted),
                }
            }
            awake.retain_mut(|wanted| {
                if !plan.jobs.is_empty() && plan.jobs.iter().all(|it| it.1.name != wanted.name) {
                    return true;
                }
                wanted.served = self.names[index(wanted)].served;
                let record = self.records.names.get(&wanted.name).map_or(&empty, |it| it);
                let next = self.routers[router].next(wanted, record, &self.records, self.now);
                self.queue.extend(next.err().map(|at| (at, index(wanted))));
                next.is_ok()
            });
            self.now += ROUND;
            if awake.is_empty() {
                self.now = self.now.max(self.queue.first().unwrap().0.min(end));
            }
        }
        self.queue.extend(awake.iter().map(|it| (end, index(it))));
    }

    /// What `job` and `issue` do.
    fn attempt(&mut self, router: usize, wanted: &Wanted) {
        let (rules, now) = (self.routers[router].clone(), self.now);
        let Some((claim, charges)) = Claim::new(&rules, wanted, &self.records, now) else {
            return;
        };
        let had_budget = self.records.budget(&wanted.tenant).is_unused(now);
        self.write(charges);
        let placed = self.place(&claim);
        let is_placed = placed.is_ok();
        if is_placed && self.random.one_in(50) {
            self.count("crash");
            return self.restart(router);
        }
        let (at, ca, random) = (index(wanted), claim.ca, self.random.fraction());
        let model = &mut self.cas[ca as usize];
        let result =
            placed.and_then(|()| model.complete(&wanted.name, at != BROKEN, now, &mut self.random));
        let Err(setback) = result else {
            let certificate = self.serve(at, ca);
            self.routers[router].outages.remove(&ca);
            return self.write(claim.issued(&rules, certificate, &self.records, now));
        };
        self.count(&setback.error);
        self.write(claim.failed(&rules, &setback, &self.records, now, random));
        let has_budget = self.records.budget(&wanted.tenant).is_unused(now);
        assert!(
            is_placed || has_budget == had_budget,
            "{wanted:?} paid for {setback:?}"
        );
        match setback.fault {
            Fault::Name | Fault::OrderLost => drop(self.open.remove(&(at, ca))),
            Fault::AccountGone => self.accounts[ca as usize] += 1,
            _ => {}
        }
        if setback.fault.is_outage() {
            self.write(share_pause(ca, &setback, &self.records, now));
            note_outage(&mut self.routers[router].outages, ca, &setback, now, random);
        } else {
            self.routers[router].outages.remove(&ca);
        }
    }

    /// Resumes the stored order, or places a new one.
    fn place(&mut self, claim: &Claim<'_>) -> Result<(), Setback> {
        let (name, ca, now) = (&claim.wanted.name, claim.ca, self.now);
        let (model, account) = (&mut self.cas[ca as usize], self.accounts[ca as usize]);
        let mut record = self.records.name(name);
        let has_order = record
            .pending
            .get(&ca)
            .is_some_and(|it| it.account == account.to_string());
        model.admit(name, account, has_order, now)?;
        if has_order {
            self.count("resumed");
            return Ok(());
        }
        let replaces = record
            .certificate
            .as_ref()
            .is_some_and(|it| it.ca == ca && it.window.is_some());
        model.new_order(name, replaces, now, &mut self.random)?;
        let earlier = self.open.insert((index(claim.wanted), ca), now);
        assert!(
            earlier.is_none_or(|it| it + 12 * HOUR < now),
            "{name}: an order was discarded"
        );
        claim.accepted(&mut record, "", &account.to_string(), &self.key, now);
        self.write([Change::Name(name, record)]);
        Ok(())
    }

    fn serve(&mut self, at: usize, ca: Ca) -> Certificate {
        let now = self.now;
        let not_after = now
            + if SHORT_LIVED.contains(&at) {
                6 * DAY
            } else {
                90 * DAY
            };
        let old = self.names[at].served.replace(Validity {
            not_before: now,
            not_after,
        });
        assert!(
            old.is_none_or(|it| now < it.not_after),
            "name {at} had expired by day {}",
            (now - START) / DAY
        );
        self.open.retain(|it, _| it.0 != at);
        self.count(match ca {
            _ if at == LOOPING => "renewals of the looping name",
            Ca::Primary => "issued",
            Ca::Fallback => "issued by the fallback CA",
        });
        Certificate {
            chain: now.to_string(),
            key: self.key.clone(),
            issued: now,
            not_after,
            renew_at: renew_at(now, not_after, self.random.fraction()),
            check_at: now,
            window: None,
            ca,
            early_renewals: 0,
        }
    }

    /// All of a certificate's checks at once: only the revocation changes the CA's response.
    fn ask_for_advice(&mut self, wanted: &Wanted) {
        let mut record = self.records.name(&wanted.name);
        let (certificate, at) = (record.certificate.as_mut().unwrap(), index(wanted));
        let (issued, mut now) = (certificate.issued, self.now);
        let has_advice = certificate.ca == Ca::Primary && !SHORT_LIVED.contains(&at);
        while now < certificate.renew_at {
            let window = match at == LOOPING || (issued < self.revocation && self.revocation <= now)
            {
                true => (now - HOUR, now),
                false => (issued + 59 * DAY, issued + 61 * DAY),
            };
            let advice = match has_advice {
                true => Advice::Window {
                    window,
                    retry_after: Some(DAY),
                },
                false => Advice::Unsupported,
            };
            advise(certificate, advice, now, self.random.fraction());
            // A router cannot act on advice before it has got it.
            certificate.renew_at = certificate.renew_at.max(now);
            now = certificate.check_at;
        }
        self.write([Change::Name(&wanted.name, record)]);
    }

    fn restart(&mut self, router: usize) {
        let mut rules = Rules::new(self.limits, self.now);
        rules.fallback_after = self.routers[router].fallback_after;
        self.routers[router] = rules;
    }

    fn write<'a>(&mut self, changes: impl IntoIterator<Item = Change<'a>>) {
        write(&mut self.records, changes);
    }

    fn count(&mut self, event: &str) {
        *self.counts.entry(event.to_owned()).or_default() += 1;
    }
}

fn index(wanted: &Wanted) -> usize {
    wanted.name[..3].parse().unwrap()
}

#[test]
fn no_certificate_expires_in_a_year_with_the_default_limits() {
    let mut world = World::new(30, None);
    world.live_a_year(DAY);
    for limit in ["new orders", "certificates"] {
        assert!(
            world.counts.contains_key(limit),
            "the CA never limited {limit}"
        );
    }
}

#[test]
fn no_certificate_expires_with_the_smallest_budget_and_forty_days_on_the_fallback_ca() {
    let mut world = World::new(1, Some(HOUR));
    world.live_a_year(40 * DAY);
    assert!(world.counts["issued by the fallback CA"] > 500);
}
