use proptest::prelude::*;

use super::*;
use crate::keys;
use crate::store::Listing;

fn host(text: &str) -> HostMatch {
    HostMatch::parse(text).unwrap()
}

fn entry(key: String, value: &str, created: i64, modified: i64) -> KeyValue {
    KeyValue {
        key,
        value: value.to_owned().into(),
        created: Revision(created),
        modified: Revision(modified),
        lease: None,
    }
}

fn source(name: &str, tenant: &str, source: &str, spec: &str, revision: i64) -> KeyValue {
    let key = keys::route(&host(name), tenant, source);
    entry(key, spec, revision, revision)
}

fn plain(address: &str) -> String {
    format!(r#"{{"endpoints":["{address}"]}}"#)
}

fn view(entries: Vec<KeyValue>) -> View {
    let mut view = View::default();
    view.reset(Listing {
        revision: Revision(100),
        entries,
    });
    view
}

/// What is written down, a rule at a time.
fn kept(view: &View) -> Vec<KeyValue> {
    let mut kept = Vec::new();
    let mut after = None;
    loop {
        let (records, last) = view.kept_routes(after.as_ref(), 1);
        kept.extend(records);
        match last {
            Some(last) => after = Some(last),
            None => return kept,
        }
    }
}

fn put(view: &mut View, entry: KeyValue) -> Changes {
    view.apply(Batch {
        revision: entry.modified,
        events: vec![Event::Put(entry)],
    })
}

fn addresses(view: &View, name: &str) -> Vec<String> {
    let route = view.route(&host(name));
    let endpoints = route.map_or(Vec::new(), |route| route.endpoints);
    endpoints.iter().map(|it| it.address.to_string()).collect()
}

#[test]
fn sources_of_one_tenant_add_up() {
    let mut view = view(vec![
        source("a.x.org", "acme", "w2", &plain("10.0.0.2:1"), 2),
        source("a.x.org", "acme", "w1", &plain("10.0.0.1:1"), 1),
    ]);
    assert_eq!(addresses(&view, "a.x.org"), ["10.0.0.1:1", "10.0.0.2:1"]);
    let changes = view.apply(Batch {
        revision: Revision(101),
        events: vec![Event::Delete(keys::route(&host("a.x.org"), "acme", "w1"))],
    });
    assert_eq!(changes.hosts, BTreeSet::from([HostKey(host("a.x.org"))]));
    assert_eq!(addresses(&view, "a.x.org"), ["10.0.0.2:1"]);
    view.apply(Batch {
        revision: Revision(102),
        events: vec![Event::Delete(keys::route(&host("a.x.org"), "acme", "w2"))],
    });
    assert_eq!(
        view.change(&host("a.x.org")),
        RouteChange::Gone(host("a.x.org"))
    );
    assert_eq!((view.len(), view.held_by("acme")), (0, 0));
}

#[test]
fn a_last_resort_serves_only_while_its_route_has_no_other_endpoint() {
    let name = "a.example.org";
    let slow =
        |address| format!(r#"{{"endpoints": ["{address}"], "weights": {{"{address}": 0}}}}"#);
    let mut view = view(vec![
        source(name, "acme", "m1", &slow("10.0.0.1:1"), 1),
        source(name, "acme", "m2", &plain("10.0.0.2:1"), 2),
    ]);
    assert_eq!(addresses(&view, name), ["10.0.0.2:1"]);
    put(
        &mut view,
        source(name, "acme", "m2", &slow("10.0.0.2:1"), 3),
    );
    assert_eq!(addresses(&view, name), ["10.0.0.1:1", "10.0.0.2:1"]);
}

#[test]
fn a_second_tenant_in_the_store_gets_no_traffic() {
    let view = view(vec![
        source("a.x.org", "thief", "w1", &plain("10.6.6.6:1"), 7),
        source("a.x.org", "zeta", "w1", &plain("10.0.0.1:1"), 3),
    ]);
    assert_eq!(addresses(&view, "a.x.org"), ["10.0.0.1:1"]);
    assert_eq!(&*view.route(&host("a.x.org")).unwrap().tenant, "zeta");
}

#[test]
fn the_larger_group_serves_while_instances_move() {
    let http2 = |address: &str| format!(r#"{{"endpoints":["{address}"],"protocol":"http2"}}"#);
    let mut view = view(vec![
        source("a.x.org", "acme", "w1", &plain("10.0.0.1:1"), 1),
        source("a.x.org", "acme", "w2", &plain("10.0.0.2:1"), 2),
        source("a.x.org", "acme", "w3", &plain("10.0.0.3:1"), 3),
    ]);
    put(
        &mut view,
        source("a.x.org", "acme", "w1", &http2("10.0.0.1:1"), 101),
    );
    assert_eq!(addresses(&view, "a.x.org"), ["10.0.0.2:1", "10.0.0.3:1"]);
    put(
        &mut view,
        source("a.x.org", "acme", "w2", &http2("10.0.0.2:1"), 102),
    );
    assert_eq!(addresses(&view, "a.x.org"), ["10.0.0.1:1", "10.0.0.2:1"]);
}

#[test]
fn what_cannot_be_read_is_left_out_and_told_of() {
    let mut view = view(vec![
        source("a.x.org", "acme", "w1", "{\"endpoints\":[\"secret", 1),
        source("b.x.org", "acme", "w1", &plain("10.0.0.1:1"), 1),
        entry("future/thing".into(), "{}", 1, 1),
    ]);
    assert_eq!(view.len(), 1);
    let told: Vec<_> = view.unreadable().collect();
    assert_eq!(told.len(), 2);
    assert!(!told.iter().any(|(_, reason)| reason.contains("secret")));
    // A good record that turns bad is no route either.
    put(
        &mut view,
        source("b.x.org", "acme", "w1", r#"{"endpoints":[]}"#, 101),
    );
    assert!(view.is_empty());
    put(
        &mut view,
        source("b.x.org", "acme", "w1", &plain("10.0.0.1:1"), 102),
    );
    assert_eq!((view.len(), view.unreadable().len()), (1, 2));
}

#[test]
fn a_listing_that_says_the_same_changes_nothing() {
    let entries = vec![source("a.x.org", "acme", "w1", &plain("10.0.0.1:1"), 1)];
    let mut view = view(entries.clone());
    let again = Listing {
        revision: Revision(200),
        entries,
    };
    assert_eq!(view.reset(again), Changes::default());
    let empty = Listing {
        revision: Revision(201),
        entries: Vec::new(),
    };
    let changes = view.reset(empty);
    assert_eq!(changes.hosts, BTreeSet::from([HostKey(host("a.x.org"))]));
}

#[test]
fn a_listing_takes_the_place_of_what_others_read_meanwhile() {
    let name = |number: usize| format!("{number:04}.x.org");
    let address = |number: usize| plain(&format!("10.0.0.1:{}", number + 1));
    let listed = |numbers: std::ops::Range<usize>, port: usize, revision| Listing {
        revision: Revision(revision),
        entries: numbers
            .map(|it| source(&name(it), "acme", "w1", &address(port), 1))
            .collect(),
    };
    // More than one slice goes, stays, is other than before, and comes.
    let mut entries = listed(500..1000, 1, 50).entries;
    entries.extend(listed(1000..1500, 2, 50).entries);
    entries.extend(listed(1500..2000, 1, 50).entries);
    let new = Listing {
        revision: Revision(50),
        entries,
    };
    let mut whole = View::of(listed(0..1500, 1, 60));
    let locked = Mutex::new(View::of(listed(0..1500, 1, 60)));
    let changes = relist(&locked, View::of(new.clone()));
    let hosts: BTreeSet<String> = changes.hosts.iter().map(|it| it.0.to_string()).collect();
    let expected: BTreeSet<String> = (0..500).chain(1000..2000).map(name).collect();
    assert!(hosts == expected, "{} hosts", hosts.len());
    assert_eq!(whole.reset(new), changes);
    let locked = locked.into_inner().unwrap();
    assert!(locked.routes().eq(whole.routes()));
    assert_eq!(locked.revision(), Revision(50));
    assert_eq!(locked.hosts_after(Some("acme"), None).count(), 1500);
}

#[test]
fn nobody_resumes_from_a_past_that_the_store_went_back_behind() {
    let at = |revision| Listing {
        revision: Revision(revision),
        entries: Vec::new(),
    };
    let mut view = View::of(at(0));
    assert!(view.can_resume(Revision(0)));
    view.reset(at(1000));
    let listings = view.listings();
    view.reset(at(900));
    assert_ne!(view.listings(), listings);
    for revision in 901..=1001 {
        put(
            &mut view,
            source("a.x.org", "acme", "w1", &plain("10.0.0.1:1"), revision),
        );
    }
    // It is remembered, and yet may be of either past.
    assert!(view.changed_since(Revision(1000)).is_some());
    assert!(!view.can_resume(Revision(1000)));
    assert!(view.can_resume(Revision(1001)));
    view.reset(at(1100));
    assert!(!view.can_resume(Revision(1000)));
}

#[test]
fn a_watch_resumes_while_changes_are_remembered() {
    let mut view = view(Vec::new());
    for revision in 101..=103 {
        put(
            &mut view,
            source("a.x.org", "acme", "w1", &plain("10.0.0.1:1"), revision),
        );
    }
    let changed = |view: &View, after| view.changed_since(Revision(after)).map(|it| it.len());
    assert_eq!(changed(&view, 103), Some(0));
    assert_eq!(changed(&view, 100), Some(1), "each rule once");
    assert_eq!(changed(&view, 99), None, "before the listing");
    assert_eq!(changed(&view, 104), None, "of another store");
    for revision in 104..104 + REMEMBERED as i64 {
        put(
            &mut view,
            source("b.x.org", "acme", "w1", &plain("10.0.0.1:1"), revision),
        );
    }
    assert_eq!(changed(&view, 102), None, "forgotten");
}

#[derive(Clone, Debug)]
enum Step {
    Put(usize, usize, usize, u16),
    Delete(usize, usize, usize),
}

const HOSTS: [&str; 4] = ["a.x.org", "b.x.org", "*.x.org", "*-7.x.org"];
const TENANTS: [&str; 2] = ["acme", "other"];
const SOURCES: [&str; 2] = ["w1", "@api"];

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..4usize, 0..2usize, 0..2usize, 1..4u16).prop_map(|(h, t, s, p)| Step::Put(h, t, s, p)),
        (0..4usize, 0..2usize, 0..2usize).prop_map(|(h, t, s)| Step::Delete(h, t, s)),
    ]
}

proptest! {
    /// Following change by change ends where a listing does, and every difference was told.
    #[test]
    fn following_equals_listing(steps in proptest::collection::vec(step(), 0..40)) {
        let mut store: BTreeMap<String, KeyValue> = BTreeMap::new();
        let mut followed = view(Vec::new());
        let mut published: BTreeMap<String, RegistryRoute> = BTreeMap::new();
        for (step, revision) in steps.into_iter().zip(101..) {
            let key = |h: usize, t: usize, s: usize| keys::route(&host(HOSTS[h]), TENANTS[t], SOURCES[s]);
            let event = match step {
                Step::Put(h, t, s, port) => {
                    let key = key(h, t, s);
                    let created = store.get(&key).map_or(revision, |it| it.created.0);
                    let put = entry(key.clone(), &plain(&format!("10.0.0.1:{port}")), created, revision);
                    store.insert(key, put.clone());
                    Event::Put(put)
                }
                Step::Delete(h, t, s) => {
                    let key = key(h, t, s);
                    store.remove(&key);
                    Event::Delete(key)
                }
            };
            let changes = followed.apply(Batch { revision: Revision(revision), events: vec![event] });
            for HostKey(host) in changes.hosts {
                match followed.change(&host) {
                    RouteChange::Set(route) => drop(published.insert(host.to_string(), (*route).clone())),
                    RouteChange::Gone(host) => drop(published.remove(&host.to_string())),
                }
            }
        }
        let listed = view(store.into_values().collect());
        let all: BTreeMap<_, _> = listed.routes().map(|it| (it.host.to_string(), it)).collect();
        prop_assert_eq!(&published, &all);
        prop_assert_eq!(followed.routes().count(), all.len());
        // What is written down for a restart is the same routes.
        let recalled = view(kept(&followed));
        let again: BTreeMap<_, _> = recalled.routes().map(|it| (it.host.to_string(), it)).collect();
        prop_assert_eq!(&again, &all);
        for tenant in TENANTS {
            let hosts = |view: &View| view.hosts_after(Some(tenant), None).cloned().collect::<Vec<_>>();
            prop_assert_eq!(hosts(&followed), hosts(&listed));
            prop_assert_eq!(followed.usage(tenant), listed.usage(tenant));
        }
    }

    /// Pages follow each other without a gap, whatever stands at their edge.
    #[test]
    fn pages_add_up(names in proptest::collection::btree_set("(\\*[.-])?[a-c]{1,3}(-[a-c])?\\.x\\.org", 0..30), size in 1..7usize) {
        let entries = names.iter().map(|name| source(name, "acme", "w1", &plain("10.0.0.1:1"), 1)).collect();
        let view = view(entries);
        let mut found = Vec::new();
        let mut after: Option<HostMatch> = None;
        loop {
            let page: Vec<_> = view.hosts_after(None, after.as_ref()).take(size).cloned().collect();
            let Some(last) = page.last() else { break };
            after = Some(last.clone());
            found.extend(page.iter().map(ToString::to_string));
        }
        let mut expected: Vec<_> = names.into_iter().collect();
        expected.sort_by_key(|name| name.chars().rev().collect::<String>());
        prop_assert_eq!(found, expected);
    }
}

#[test]
fn after_a_listing_every_tenant_that_holds_names_may_have_lost_a_zone() {
    let route = source("a.x.org", "acme", "w1", &plain("10.0.0.1:1"), 1);
    let mut view = view(vec![route]);
    assert_eq!(view.take_rezoned(), BTreeSet::from(["acme".into()]));
    assert!(view.take_rezoned().is_empty());
    let zone = entry(
        "zone/acme/gro.x.*".into(),
        r#"{"addresses":["10.0.0.0/8"]}"#,
        2,
        2,
    );
    put(&mut view, zone);
    assert_eq!(view.take_rezoned(), BTreeSet::from(["acme".into()]));
}

fn with_options(options: &str) -> String {
    format!(r#"{{"endpoints":["10.0.0.1:1"],"policy":{{{options}}}}}"#)
}

#[test]
fn a_policy_is_not_merged_again_when_only_endpoints_change() {
    let spec = with_options(r#""deny":["192.0.2.1"]"#);
    let mut view = view(vec![source("a.x.org", "acme", "w1", &spec, 1)]);
    let before = view.route(&host("a.x.org")).unwrap();
    let moved = spec.replace("10.0.0.1", "10.0.0.2");
    put(&mut view, source("a.x.org", "acme", "w1", &moved, 101));
    put(
        &mut view,
        source("a.x.org", "acme", "w2", &plain("10.0.0.3:1"), 102),
    );
    let after = view.route(&host("a.x.org")).unwrap();
    assert!(after.policy.deny.is_some() && std::ptr::eq(&*before.policy, &*after.policy));
}

#[test]
fn a_policy_that_passthrough_cannot_apply_allows_no_client() {
    let relayed = r#"{"endpoints":["10.0.0.2:1"],"passthrough":true}"#;
    let view = view(vec![
        source(
            "a.x.org",
            "acme",
            "w1",
            &with_options(r#""max_body_size":"1KiB""#),
            1,
        ),
        source("a.x.org", "acme", "w2", relayed, 2),
    ]);
    assert_eq!(
        view.route(&host("a.x.org")).unwrap().policy,
        RoutePolicy::allowing(&[])
    );
}

proptest! {
    #[test]
    fn a_cached_policy_is_never_stale(steps in prop::collection::vec(("[ab]", "w[123]", 0..4_usize), 1..30)) {
        let (mut view, name) = (View::default(), host("a.x.org"));
        let choices = ["", r#""deny":["::1"]"#, r#""hsts":"1d""#];
        for (revision, (tenant, instance, choice)) in (1..).zip(steps) {
            let event = match choices.get(choice) {
                Some(it) => Event::Put(source("a.x.org", &tenant, &instance, &with_options(it), revision)),
                None => Event::Delete(keys::route(&name, &tenant, &instance)),
            };
            view.apply(Batch { revision: Revision(revision), events: vec![event] });
            prop_assert_eq!(view.route(&name), resolve(&name, view.sources(&name)));
            prop_assert!(view.policies.len() <= view.len());
        }
    }
}

#[test]
fn a_zones_options_reach_each_route_that_can_match_its_names() {
    let names = ["a.example.org", "*.example.org", "b.example.org"];
    let own = r#"{"endpoints":["10.0.0.1:1"],"allow":["0.0.0.0/0"]}"#;
    let routes = Vec::from(names.map(|it| source(it, "acme", "w1", own, 1)));
    let zone = r#"{"addresses":["10.0.0.1"],"format":2,"options":{"allow":["192.0.2.1"]}}"#;
    let zone = |tenant| entry(keys::zone(tenant, &host(names[0])), zone, 101, 101);
    let restricted = |view: &View| {
        let allowed = RoutePolicy::allowing(&["192.0.2.1".parse().unwrap()]);
        let count = view.routes().filter(|it| it.policy == allowed).count();
        let each = names.map(|it| view.route(&host(it)).unwrap().policy == allowed);
        assert_eq!(each.iter().filter(|it| **it).count(), count);
        each
    };
    let mut view = view(routes.clone());
    for (event, changed, expected) in [
        (Event::Put(zone("globex")), 0, [false; 3]),
        (Event::Put(zone("acme")), 2, [true, true, false]),
        (Event::Put(zone("acme")), 0, [true, true, false]),
        (Event::Delete(zone("acme").key), 2, [false; 3]),
    ] {
        let changes = view.apply(Batch {
            revision: Revision(101),
            events: vec![event],
        });
        assert_eq!(
            (changes.hosts.len(), restricted(&view)),
            (changed, expected)
        );
    }
    let entries = [routes, vec![zone("acme")]].concat();
    let changes = view.reset(Listing {
        revision: Revision(102),
        entries,
    });
    assert!(changes.hosts.contains(&HostKey(host(names[0]))));
    assert_eq!(restricted(&view), [true, true, false]);
}
