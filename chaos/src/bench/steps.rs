//! Loads with a fixed number of commands, which a function writes as text.

use super::case::{Material, Words};
use super::keys::SCATTER;
use rand::RngExt;
use rand::rngs::SmallRng;

/// Writes one command, with spaces between its words. Each `?` becomes a new random value.
pub(super) type Template = fn(&mut Step<'_>) -> String;

/// A load. Connection `c` of `n` sends the commands `c`, `c + n`, `c + 2n`, ... in this order.
#[derive(Debug, Clone, Copy)]
pub(super) struct Steps {
    pub(super) count: u32,
    /// What the template derives its numbers of keys and elements from.
    pub(super) scale: u32,
    pub(super) template: Template,
    pub(super) seed: u64,
}

/// What a template chooses its command by.
pub(super) struct Step<'a> {
    /// The command's number in its load.
    pub(super) number: u32,
    pub(super) scale: u32,
    rng: &'a mut SmallRng,
}

impl Step<'_> {
    /// A random number below `end`.
    pub(super) fn below(&mut self, end: u32) -> u32 {
        self.rng.random_range(0..end)
    }

    /// A random one of `scale / divisor` numbers.
    pub(super) fn any(&mut self, divisor: u32) -> u32 {
        self.below(self.scale / divisor)
    }

    /// The load's first `scale / divisor` commands get each of those numbers once, out of order.
    pub(super) fn each(&self, divisor: u32) -> u64 {
        u64::from(self.number) * SCATTER % u64::from(self.scale / divisor)
    }

    /// A name that nothing has yet.
    pub(super) fn fresh(&mut self) -> String {
        format!("{:016x}", self.rng.random::<u64>())
    }
}

impl Steps {
    /// Appends command `number` to `out`, and returns the bytes of its words.
    pub(super) fn append(&self, number: u32, with: &mut Material, out: &mut Vec<u8>) -> usize {
        let text = (self.template)(&mut Step { number, scale: self.scale, rng: &mut with.rng });
        let mut words = Words::array(out, text.split(' ').count());
        for word in text.split(' ') {
            words.word(if word == "?" { with.value() } else { word.as_bytes() });
        }
        words.user_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn a_template_becomes_a_command_with_values_and_each_key_comes_once() {
        let template: Template = |step| format!("SET {} ?", step.each(10));
        let steps = Steps { count: 100, scale: 1000, template, seed: 0 };
        let mut with = Material::new(SmallRng::seed_from_u64(1), 5);
        let mut keys: Vec<u32> = Vec::new();
        for number in 0..steps.count {
            let mut out = Vec::new();
            steps.append(number, &mut with, &mut out);
            let text = String::from_utf8(out).unwrap();
            let lines: Vec<&str> = text.lines().collect();
            let ["*3", "$3", "SET", _, key, "$5", _] = lines[..] else { panic!("{text}") };
            keys.push(key.parse().unwrap());
        }
        assert!(!keys.is_sorted());
        keys.sort_unstable();
        assert!(keys.into_iter().eq(0..100));
    }
}
