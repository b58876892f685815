//! What an operator asks after an outage, once the regions are healthy. It is part of
//! `advice_works`.

use super::Drill;
use super::names::EAST;
use anyhow::{Result, ensure};
use serde_json::Value as Json;
use std::future::pending;

impl Drill<'_> {
    async fn ask(&self, line: &str) -> Result<Vec<u8>> {
        let output = self.execute(line, pending::<()>()).await?;
        let (status, errors) = (output.status, String::from_utf8_lossy(&output.stderr));
        ensure!(status.success(), "`{line}` ended with {status}: {errors}");
        Ok(output.stdout)
    }

    /// The timeline still has the takeover, whatever has happened to east since.
    pub(super) async fn lists_takeover(&self) -> Result<()> {
        let listed: Json =
            serde_json::from_slice(&self.ask("events --kind takeover --json").await?)?;
        let mut texts = listed["events"].as_array().into_iter().flatten().map(|it| &it["text"]);
        let from = format!("from `{EAST}`");
        ensure!(
            texts.any(|text| text.as_str().is_some_and(|it| it.contains(&from))),
            "no event tells of the takeover: {listed}"
        );
        Ok(())
    }

    /// Both commands fail unless every process has answered.
    pub(super) async fn all_answer_inquiries(&self) -> Result<()> {
        self.ask("top --json").await?;
        self.ask("report").await.map(drop)
    }
}
