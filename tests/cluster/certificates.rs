//! Validation of certificates by `check`, at startup and on reload.
