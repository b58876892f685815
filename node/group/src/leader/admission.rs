//! What a leader admits.

#[cfg(test)]
mod tests;
