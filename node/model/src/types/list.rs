//! A list's elements are named by their positions, which sort as the list does.

pub mod position;
