//! The directives about Redis's files.

use std::path::PathBuf;

use kv_redis::persistence::Settings;

use super::Result;
use super::options::file_name;
use super::syntax::Directive;

pub struct Options {
    pub is_aof_enabled: bool,
    pub aof_file: PathBuf,
    pub aof_directory: PathBuf,
    has_save_points: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            is_aof_enabled: false,
            aof_file: "appendonly.aof".into(),
            aof_directory: "appendonlydir".into(),
            has_save_points: true,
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
            // A shell that quotes twice passes the quotes themselves.
            "save" => self.has_save_points = directive.values.iter().any(|value| !["", "\"\""].contains(&&**value)),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Whether Redis would write no file by itself.
    pub fn is_disabled(&self) -> bool {
        !self.has_save_points && !self.is_aof_enabled
    }
}

pub fn settings(_: &super::Options) -> Settings {
    Settings::default()
}
