//! The deployment files in `config/`, run as local processes.
