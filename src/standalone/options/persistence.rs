//! The directives about the dump and the append-only file.

use std::path::PathBuf;

use kv_import::aof::AofOptions;
use kv_redis::memory::parse_size;
use kv_redis::persistence::SavePoint;

use crate::error::Result;
use crate::syntax::{Directive, file_name};

pub struct Options {
    pub is_aof_enabled: bool,
    pub aof_file: PathBuf,
    pub aof_directory: PathBuf,
    pub aof: AofOptions,
    /// `None` until a directive replaces the defaults.
    pub save_points: Option<Vec<SavePoint>>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            is_aof_enabled: false,
            aof_file: "appendonly.aof".into(),
            aof_directory: "appendonlydir".into(),
            aof: AofOptions { allows_cut_tail: true, ..AofOptions::default() },
            save_points: None,
        }
    }
}

impl Options {
    /// Returns whether the directive is one of this module's.
    pub fn apply(&mut self, directive: &Directive) -> Result<bool> {
        match &*directive.name {
            "appendfilename" => self.aof_file = file_name(directive.value()?)?,
            "appenddirname" => self.aof_directory = file_name(directive.value()?)?,
            "appendonly" => self.is_aof_enabled = directive.flag()?,
            "aof-load-truncated" => self.aof.allows_cut_tail = directive.flag()?,
            "aof-load-corrupt-tail-max-size" => {
                self.aof.corrupt_tail_bytes_max = parse_size(directive.value()?).ok_or("expected a number of bytes")?;
            }
            "save" => self.add_save_points(directive)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// As in Redis, the directives add up, and an empty one removes the earlier ones.
    fn add_save_points(&mut self, directive: &Directive) -> Result<()> {
        // A shell that quotes twice passes the quotes themselves.
        let text = directive.values.join(" ").replace(['"', '\''], "");
        let added = SavePoint::parse(&text).ok_or("expected pairs of seconds and changes, or \"\"")?;
        let points = self.save_points.get_or_insert_default();
        if added.is_empty() {
            points.clear();
        }
        points.extend(added);
        Ok(())
    }

    /// An AOF has the commands under the names that clients have used.
    pub fn note_renamed_commands(&mut self, directives: &[Directive]) {
        for directive in directives.iter().filter(|directive| directive.name == "rename-command") {
            if let [old, new] = &directive.values[..] {
                let names = &mut self.aof.original_names;
                let old = old.to_ascii_lowercase();
                let original = names.remove(old.as_bytes()).unwrap_or_else(|| old.into());
                names.insert(new.to_ascii_lowercase().into(), original);
            }
        }
    }

    /// Whether Redis would write no file by itself.
    pub fn is_disabled(&self) -> bool {
        self.save_points.as_ref().is_some_and(Vec::is_empty) && !self.is_aof_enabled
    }
}
