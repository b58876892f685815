//! Exports of a namespace and of its changes, as JSON Lines or Parquet.
