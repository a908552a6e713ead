//! Reads and parses the files of certificate pairs.

use std::path::Path;
use std::sync::Arc;
use std::thread;

use certificates::pem::{read_chain, read_key};
use certificates::{CertificateError, CertificateProblem};

use super::CertificateStore;
use crate::tls::certificate::{PairSource, ServedCertificate, is_authority};
use crate::tls::directory::PairFiles;
use crate::tls::error::{Warning, WarningKind};
use crate::tls::policy::Foundation;

/// Fewer pairs than this are parsed faster than a thread starts.
const PAIRS_PER_THREAD: usize = 64;

pub(super) enum Loaded {
    Certificate(Arc<ServedCertificate>),
    /// A file that is no pair and may be there.
    Nothing(Warning),
}

type LoadResult = Result<Loaded, Vec<CertificateError>>;

/// A certificate from what was last good of its files.
pub(super) fn revive(
    pair: &PairFiles,
    (chain, key): (Vec<u8>, Vec<u8>),
    foundation: &Foundation,
) -> Option<Arc<ServedCertificate>> {
    let source = PairSource {
        pair: &pair.name,
        chain_file: &pair.chain,
        chain: &chain,
        key_file: pair.key.as_deref().unwrap_or(&pair.chain),
        key: &key,
    };
    let parsed = ServedCertificate::parse(&source, &foundation.provider);
    parsed.ok().map(Arc::new)
}

/// One result per pair, in their order.
pub(super) fn load_pairs(
    pairs: &[PairFiles],
    foundation: &Foundation,
    previous: Option<&CertificateStore>,
) -> Vec<LoadResult> {
    let load = |pair: &PairFiles| load_pair(pair, foundation, previous);
    let threads = thread::available_parallelism()
        .map_or(1, usize::from)
        .min(pairs.len().div_ceil(PAIRS_PER_THREAD));
    if threads < 2 {
        return pairs.iter().map(load).collect();
    }
    daemon::parallel::map(pairs, threads, load)
}

fn load_pair(
    pair: &PairFiles,
    foundation: &Foundation,
    previous: Option<&CertificateStore>,
) -> LoadResult {
    let blame = |file: &Path, problem| CertificateError {
        file: file.into(),
        problem,
    };
    let chain = read_chain(&pair.chain).map_err(|problem| blame(&pair.chain, problem.into()));
    let Some(key_file) = &pair.key else {
        let problem = match chain.map(|chain| is_authority(&chain)) {
            Ok(Ok(true)) => {
                let kind = WarningKind::AuthorityIgnored;
                return Ok(Loaded::Nothing(Warning {
                    file: pair.chain.clone(),
                    kind,
                }));
            }
            Ok(Ok(false)) => CertificateProblem::NoKey(pair.chain.with_extension("key")),
            Ok(Err(problem)) => problem,
            Err(error) => return Err(vec![error]),
        };
        return Err(vec![blame(&pair.chain, problem)]);
    };
    let key = read_key(key_file).map_err(|problem| blame(key_file, problem.into()));
    let (chain, key) = match (chain, key) {
        (Ok(chain), Ok(key)) => (chain, key),
        (chain, key) => return Err(chain.err().into_iter().chain(key.err()).collect()),
    };
    let source = PairSource {
        pair: &pair.name,
        chain_file: &pair.chain,
        chain: &chain,
        key_file,
        key: &key,
    };
    let unchanged = previous
        .and_then(|previous| previous.certificates.get(pair.name.as_str()))
        .filter(|known| known.file() == pair.chain && *known.digest() == source.digest());
    match unchanged {
        Some(known) => Ok(Loaded::Certificate(Arc::clone(known))),
        None => ServedCertificate::parse(&source, &foundation.provider)
            .map(|certificate| Loaded::Certificate(Arc::new(certificate))),
    }
}
