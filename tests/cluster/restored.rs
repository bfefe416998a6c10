//! Restores of a whole cluster, with its users and settings.
