//! The components that a cluster uses, and those that should be replaced. Pure.

use std::collections::BTreeMap;

use broker::model::record::Component;
use daemon::timestamp::{date, from_unix_seconds};

use crate::model::plan::View;
use crate::model::render::addons;
use crate::model::stack::components;

pub(crate) fn of(view: &View<'_>) -> BTreeMap<String, Component> {
    let today = date(from_unix_seconds(view.known.now));
    let versions = addons::versions_in_use(view.spec, view.stack);
    let mut all = BTreeMap::new();
    for (component, version) in components::among(&versions) {
        let (version, advisory) = (version.clone(), component.advisory(version, &today));
        all.insert(component.name.clone(), Component { version, advisory });
    }
    all
}
