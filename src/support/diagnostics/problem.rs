//! A problem as operators see it.

use serde::Serialize;

#[derive(Clone, Debug, Serialize)]
pub struct Problem {
    pub severity: Severity,
    pub summary: String,
    /// What will happen next, or what the operator should do.
    pub details: Vec<String>,
    pub commands: Vec<String>,
    /// Recovery steps are taken in the order of the list.
    pub is_recovery_step: bool,
    pub outage: Option<OutageRole>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Some requests fail, or data is unreadable.
    Critical,
    /// The cluster works, but needs an operator.
    Warning,
    /// It needs no immediate action.
    Notice,
}

/// While nodes are down, the console shows one summary, and the details only on request.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum OutageRole {
    Summary,
    Detail,
}

impl Severity {
    pub const ALL: [Severity; 3] = [Severity::Critical, Severity::Warning, Severity::Notice];

    pub fn name(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Notice => "notice",
        }
    }
}

impl Problem {
    pub fn new(severity: Severity, summary: String, advice: &str) -> Problem {
        let details = vec![advice.into()];
        Problem { severity, summary, details, commands: vec![], is_recovery_step: false, outage: None }
    }

    pub fn with_detail(mut self, detail: &str) -> Problem {
        self.details.push(detail.into());
        self
    }

    pub fn with_command(mut self, command: String) -> Problem {
        self.commands.push(command);
        self
    }

    /// Marks a problem that usually follows from nodes being down.
    pub fn detail_of_outage(self) -> Problem {
        Problem { outage: Some(OutageRole::Detail), ..self }
    }
}
