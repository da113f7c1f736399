//! Compares device objects with EdgeX, and plans what to write on each side.
