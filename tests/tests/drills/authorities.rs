//! Three masters and two workers get new authorities while people use their cluster. Needs root; a part of `./x test drills`.

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Site, shop};

#[test]
fn authorities_are_replaced_while_everything_goes_on() {
    let bundle = Bundle::current().unwrap();
    let names = ["m1", "m2", "m3", "w1", "w2"];
    let site = Site::start("drills-authorities", &names, bundle.folder()).unwrap();
    let plan = ClusterPlan::new(3, 2);
    site.write_cluster(&plan).unwrap();
    site.apply().unwrap();
    let person = site.open_shop("acme-7", &["w1", "w2"]).unwrap();
    let rotate = || {
        let rotate = ["certs", "rotate-ca", "--yes"];
        site.provision(&rotate, 0).unwrap();
        site.provision(&[&rotate[..], &["--finish"]].concat(), 0)
            .unwrap();
    };
    person
        .meanwhile("rotate-ca-with-3-masters", &shop("acme-7"), rotate)
        .unwrap();
    site.settled().unwrap();
}
