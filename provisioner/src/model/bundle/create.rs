//! Makes a bundle out of downloaded releases: `COMPONENT/VERSION/items`.

use std::fs::{self, File, Permissions};
use std::io::{self, BufWriter, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use agent::sha256::Sum;
use config::cluster::IngressController;
use daemon::files::Replacement;

use super::layers;
use super::manifest::{self, Item, MANIFEST};
use super::releases::{CreateError, io_error};
use super::releases::{Found, LeftOut, ORDINARY, Source};
use crate::model::render::ingress::template;
use crate::model::stack::ingress;

/// What was made.
#[derive(Clone, Debug)]
pub(crate) struct Created {
    /// The items, by name.
    pub items: Vec<Item>,
    /// Files of the releases that no host needs, and what else was passed over.
    pub left_out: Vec<LeftOut>,
}

/// Makes a bundle of a folder of releases: a tar if `output` ends in `.tar`, else a folder. The same releases give the
/// same bytes, whoever packs them and when.
///
/// # Errors
/// Releases lack a licence, two items have one name, there is nothing to pack, or a file cannot be read or written.
pub(crate) fn create(folder: &Path, output: &Path) -> Result<Created, CreateError> {
    pack(folder, output, inexact_template)
}

/// As [`create`], for releases that made a bundle before. Clusters may run it, so F5's template is not checked.
pub(crate) fn recreate(folder: &Path, output: &Path) -> Result<Created, CreateError> {
    pack(folder, output, |_| None)
}

fn pack(
    folder: &Path,
    output: &Path,
    fault_of: fn(&Source) -> Option<String>,
) -> Result<Created, CreateError> {
    check_output(output)?;
    refuse_inside(folder, output)?;
    let mut found = Found::default();
    found.components(folder)?;
    // Only the first few are shown, and a compressed image must be among them.
    found.left_out.sort_by_key(|it| it.reason == ORDINARY);
    found
        .sources
        .sort_by(|one, other| one.item.name.cmp(&other.item.name));
    let items: Vec<Item> = found.sources.iter().map(|it| it.item.clone()).collect();
    found.faults.extend(manifest::faults(&items));
    found.faults.extend(foreign_images(&found.sources));
    found
        .faults
        .extend(found.sources.iter().filter_map(fault_of));
    if items.is_empty() && found.faults.is_empty() {
        found.faults.push(format!(
            "{} contains no binaries or images under COMPONENT/VERSION",
            folder.display()
        ));
        let first = found.left_out.first();
        let cause = first.map(|it| format!("{} {}", it.path, it.reason));
        found.faults.extend(cause);
    }
    if !found.faults.is_empty() {
        return Err(CreateError::Refused(found.faults));
    }
    let manifest = manifest::write(&items).map_err(|error| io_error(output, error.into()))?;
    if output.extension().is_some_and(|ending| ending == "tar") {
        write_tar(output, &manifest, &found.sources)?;
    } else {
        write_folder(output, &manifest, &found.sources)?;
    }
    Ok(Created {
        items,
        left_out: found.left_out,
    })
}

/// Why the template in F5's image cannot be patched exactly, if this is that image.
fn inexact_template(source: &Source) -> Option<String> {
    let Item { name, version, .. } = &source.item;
    if name != ingress::image(IngressController::F5) {
        return None;
    }
    let error = template_fault(&source.path)?;
    Some(format!(
        "{name} of version {version}: {error}. Use F5's own image, in another version; `--with nginx-ingress=default` downloads the newest that can be used"
    ))
}

/// Why the template in this image of F5's controller cannot be patched exactly.
pub(crate) fn template_fault(image: &Path) -> Option<String> {
    // An image without a template is still packed, for clusters with another controller. A plan that needs it names it.
    let text = layers::text(File::open(image).ok()?, template::FILE).ok()?;
    template::check(&text).err()
}

/// Images that the hosts of these binaries cannot run, such as those that `docker save` writes on an Arm laptop.
fn foreign_images(sources: &[Source]) -> Vec<String> {
    let Some(wanted) = sources.iter().find_map(|it| it.item.architecture.as_ref()) else {
        return Vec::new();
    };
    let foreign = |image: &Source| {
        let found =
            layers::architecture(File::open(&image.path).ok()?).filter(|it| it != wanted)?;
        Some(format!(
            "{} is an image for the architecture {found}, and the binaries are for {wanted}: pull it with `--platform` and save it again",
            image.item.name
        ))
    };
    sources
        .iter()
        .filter(|it| !it.item.is_program())
        .filter_map(foreign)
        .collect()
}

/// Rejects an output whose name promises another format, or whose directory is missing.
pub(crate) fn check_output(output: &Path) -> Result<(), CreateError> {
    const ARCHIVES: [&str; 12] = [
        "tar", "gz", "tgz", "xz", "txz", "zst", "zstd", "tzst", "bz2", "tbz2", "zip", "7z",
    ];
    let extension = output.extension().unwrap_or_default();
    if extension != "tar" && ARCHIVES.iter().any(|it| extension.eq_ignore_ascii_case(it)) {
        return Err(CreateError::Refused(vec![format!(
            "{}: a bundle is an uncompressed tar archive or a directory: end the name in .tar",
            output.display()
        )]));
    }
    let directory = parent(output);
    fs::metadata(directory)
        .map(drop)
        .map_err(|error| io_error(directory, error))
}

/// A bundle among the releases would be packed into the next one.
fn refuse_inside(folder: &Path, output: &Path) -> Result<(), CreateError> {
    let folder = folder
        .canonicalize()
        .map_err(|error| io_error(folder, error))?;
    let above = parent(output);
    let above = above
        .canonicalize()
        .map_err(|error| io_error(above, error))?;
    if above.starts_with(&folder) {
        let reason = format!(
            "{} is inside the releases directory: choose another output path",
            output.display()
        );
        return Err(CreateError::Refused(vec![reason]));
    }
    Ok(())
}

fn write_tar(output: &Path, manifest: &str, sources: &[Source]) -> Result<(), CreateError> {
    let here = |error| io_error(output, error);
    let file = Replacement::begin(output, 0o644).map_err(here)?;
    let mut tar = tar::Builder::new(BufWriter::with_capacity(256 * 1024, file));
    let mut header = header(0o644, manifest.len() as u64);
    tar.append_data(&mut header, MANIFEST, manifest.as_bytes())
        .map_err(here)?;
    for source in sources {
        let mut header = self::header(mode(&source.item), source.item.bytes);
        source.copy(|reader| tar.append_data(&mut header, &source.item.name, reader))?;
    }
    let file = tar
        .into_inner()
        .and_then(|writer| writer.into_inner().map_err(io::Error::from));
    file.and_then(Replacement::finish).map_err(here)
}

/// Owner, time and order are the same for everybody.
pub(crate) fn header(mode: u32, bytes: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_mode(mode);
    header.set_size(bytes);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(tar::DETERMINISTIC_TIMESTAMP);
    header
}

/// Written beside its place, so that there is a whole bundle or none.
fn write_folder(output: &Path, manifest: &str, sources: &[Source]) -> Result<(), CreateError> {
    let here = |error| io_error(output, error);
    if fs::read_dir(output).is_ok_and(|mut entries| entries.next().is_some()) {
        let reason = format!("{} already exists and is not empty", output.display());
        return Err(CreateError::Refused(vec![reason]));
    }
    let beside = tempfile::Builder::new()
        .prefix(".bundle-")
        .tempdir_in(parent(output))
        .map_err(here)?;
    fs::write(beside.path().join(MANIFEST), manifest).map_err(here)?;
    for source in sources {
        let path = beside.path().join(&source.item.name);
        fs::create_dir_all(parent(&path)).map_err(here)?;
        let mut file = File::create_new(&path).map_err(here)?;
        source.copy(|reader| io::copy(reader, &mut file).map(drop))?;
        file.set_permissions(Permissions::from_mode(mode(&source.item)))
            .map_err(here)?;
    }
    fs::set_permissions(beside.path(), Permissions::from_mode(0o755)).map_err(here)?;
    fs::rename(beside.path(), output).map_err(here)
}

fn mode(item: &Item) -> u32 {
    if item.is_program() { 0o755 } else { 0o644 }
}

impl Source {
    /// Hands the bytes over, and makes sure that they are those that the manifest speaks of.
    fn copy(&self, write: impl FnOnce(&mut dyn Read) -> io::Result<()>) -> Result<(), CreateError> {
        let here = |error| io_error(&self.path, error);
        let file = File::open(&self.path).map_err(here)?;
        let mut reader = Hashing {
            inner: file.take(self.item.bytes),
            sum: Sum::default(),
        };
        write(&mut reader).map_err(here)?;
        if reader.sum.finish() == self.item.sha256 {
            Ok(())
        } else {
            Err(here(io::Error::other("changed while it was being packed")))
        }
    }
}

struct Hashing<R> {
    inner: R,
    sum: Sum,
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.sum.add(&buffer[..read]);
        Ok(read)
    }
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}
