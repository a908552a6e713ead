//! What an agent says, parsed, with the text that ends up in messages cut down to single lines.

use agent::facts::{Facts, FileFact};
use agent::protocol::{Answer, Told};

use crate::model::untrusted;

/// Entries that are kept of a list whose entries each become a message.
const MAX_ENTRIES: usize = 32;

/// Output of commands and contents of files stay as they are: they are data.
///
/// # Errors
/// Why the line is no answer.
pub(super) fn parse(line: &[u8]) -> Result<Told, String> {
    let mut told = serde_json::from_slice(line).map_err(|it| untrusted::line(&it.to_string()))?;
    match &mut told {
        Told::Waiting { what, error, .. } => [what, error].into_iter().for_each(clean),
        Told::Failed { error, .. } => *error = untrusted::message(error),
        Told::Done(Answer::Facts(facts)) => clean_facts(facts),
        Told::Done(Answer::Held(holder) | Answer::HeldBy(_, holder)) => clean(holder),
        Told::Done(_) => {}
    }
    Ok(told)
}

fn clean(text: &mut String) {
    *text = untrusted::line(text);
}

fn clean_facts(facts: &mut Facts) {
    let machine = &mut facts.machine;
    machine.lacks.truncate(MAX_ENTRIES);
    let mut texts = vec![
        &mut machine.name,
        &mut machine.architecture,
        &mut machine.kernel,
        &mut machine.system,
    ];
    texts.extend(&mut machine.lacks);
    texts.extend(&mut facts.receipt);
    texts.extend(facts.sysctls.values_mut());
    texts.extend(facts.ports.values_mut());
    texts.extend(facts.units.values_mut().map(|it| &mut it.state));
    texts.extend(facts.files.values_mut().filter_map(|it| match it {
        FileFact::File { owner, .. } => Some(owner),
        FileFact::Link(target) => Some(target),
        FileFact::Folder { .. } => None,
    }));
    for certificate in facts.certificates.values_mut() {
        texts.push(&mut certificate.common_name);
        texts.extend(&mut certificate.names);
    }
    if let Some(lock) = &mut facts.lock {
        texts.extend([&mut lock.holder, &mut lock.command]);
    }
    texts.into_iter().for_each(clean);
}
