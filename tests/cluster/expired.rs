//! What expired keys cost, and how keys are counted.
