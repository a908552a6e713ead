//! The kinds of field that name a file. The reader records each path, so that the `check` commands can open it.

use std::path::PathBuf;

use serde_json::{Value as Json, json};

use super::kinds::text_of;
use super::{Kind, Reader};
use crate::document::Node;
use crate::error::InvalidValue;
use crate::secret;

/// What a path must lead to. A relative path is resolved against the file's directory, and `~` is the home directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathKind {
    /// A file that is read.
    File,
    /// A file or directory that is read.
    FileOrDirectory,
    /// A directory that is read.
    Directory,
    /// A directory that is written to, and created if it is missing.
    StateDirectory,
    /// A file that is appended to, and created if it is missing.
    LogFile,
    /// An executable file. A name without a slash is looked up in `PATH`.
    Executable,
}

/// The most common kind of path: [`PathKind::File`].
#[derive(Clone, Copy, Debug)]
pub struct FilePath;

impl Kind for FilePath {
    type Value = PathBuf;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<PathBuf> {
        PathKind::File.read(node, reader)
    }

    fn schema(&self) -> Json {
        PathKind::File.schema()
    }
}

impl Kind for PathKind {
    type Value = PathBuf;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<PathBuf> {
        let text = text_of(node, reader, "a path", |_| Ok(()))?;
        let path = match text {
            "" => Err(InvalidValue::new("expected a path, found an empty string")),
            _ => {
                secret::check_path(text).and_then(|()| expand_home(text, std::env::var_os("HOME")))
            }
        };
        let path = path.map_err(|reason| reader.refuse(node.position, reason));
        let path = reader.folder().join(path.ok()?);
        reader.record_path(node.position, *self, path.clone());
        Some(path)
    }

    fn schema(&self) -> Json {
        json!({"title": "Path", "type": "string", "minLength": 1})
    }
}

/// Replaces a leading `~` or `~/` with `home`, as a shell does.
fn expand_home(path: &str, home: Option<std::ffi::OsString>) -> Result<PathBuf, InvalidValue> {
    let Ok(rest) = std::path::Path::new(path).strip_prefix("~") else {
        return Ok(path.into());
    };
    match home.map(PathBuf::from).filter(|home| home.is_absolute()) {
        Some(home) => Ok(home.join(rest)),
        None => Err(InvalidValue::new(
            "`~` means the home directory, but $HOME is not set: write the full path",
        )),
    }
}
