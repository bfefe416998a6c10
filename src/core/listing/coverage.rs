//! The quorum state machine for one page of a listing.

use super::OwnerPage;
use crate::id::StoreId;

/// Tracks which primaries of a partition have been asked for a page.
///
/// It asks the required number at once, and one more for each that fails or is slow. It fails as soon as the quorum is
/// unreachable, because a page from fewer primaries could silently omit keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Coverage {
    needed: u8,
    owners: u8,
    /// Not asked yet, with the most preferred last.
    spare: Vec<StoreId>,
    /// Awaiting a response.
    asked: Vec<StoreId>,
    pages: Vec<OwnerPage>,
    failed: Vec<(StoreId, String)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CoverageStep {
    /// Ask these stores, if any, and wait.
    Ask(Vec<StoreId>),
    /// The quorum is met: call [`Coverage::into_pages`].
    Enough,
    /// The quorum cannot be met: call [`Coverage::shortfall`].
    Short,
}

/// The details of a missed quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shortfall {
    /// The number of responses required.
    pub needed: u8,
    /// The number of primaries.
    pub owners: u8,
    /// The primaries that failed, with the reasons.
    pub missing: Vec<(StoreId, String)>,
}

impl Coverage {
    /// `owners` are in order of preference, and `needed` of them must respond.
    pub fn start(needed: u8, owners: impl IntoIterator<Item = StoreId>) -> (Coverage, CoverageStep) {
        let mut spare: Vec<StoreId> = owners.into_iter().collect();
        spare.reverse();
        let owners = spare.len() as u8;
        let mut coverage = Coverage { needed, owners, spare, asked: vec![], pages: vec![], failed: vec![] };
        let step = coverage.step();
        (coverage, step)
    }

    /// Records a response. Duplicate and unsolicited responses are ignored.
    pub fn on_page(&mut self, from: StoreId, page: OwnerPage) -> CoverageStep {
        if self.heard(from) {
            self.pages.push(page);
        }
        self.step()
    }

    pub fn on_failed(&mut self, from: StoreId, reason: String) -> CoverageStep {
        if self.heard(from) {
            self.failed.push((from, reason));
        }
        self.step()
    }

    /// Hedges by asking one more primary, if any is left.
    pub fn on_slow(&mut self) -> CoverageStep {
        CoverageStep::Ask(self.spare.pop().into_iter().inspect(|store| self.asked.push(*store)).collect())
    }

    pub fn awaits(&self, store: StoreId) -> bool {
        self.asked.contains(&store)
    }

    pub fn shortfall(self) -> Shortfall {
        Shortfall { needed: self.needed, owners: self.owners, missing: self.failed }
    }

    /// Counts every outstanding request as failed.
    pub fn on_deadline(&mut self) {
        let late = self.asked.drain(..).map(|store| (store, "no answer in time".to_string()));
        self.failed.extend(late);
    }

    pub fn into_pages(self) -> Vec<OwnerPage> {
        self.pages
    }

    fn heard(&mut self, from: StoreId) -> bool {
        let before = self.asked.len();
        self.asked.retain(|store| *store != from);
        self.asked.len() < before
    }

    fn step(&mut self) -> CoverageStep {
        let needed = self.needed as usize;
        if self.pages.len() >= needed {
            return CoverageStep::Enough;
        }
        if self.pages.len() + self.asked.len() + self.spare.len() < needed {
            return CoverageStep::Short;
        }
        let more = needed.saturating_sub(self.pages.len() + self.asked.len());
        let next = self.spare.split_off(self.spare.len() - more).into_iter().rev().collect::<Vec<_>>();
        self.asked.extend(&next);
        CoverageStep::Ask(next)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OWNERS: [StoreId; 3] = [StoreId(1), StoreId(2), StoreId(3)];

    fn start(needed: u8) -> (Coverage, CoverageStep) {
        Coverage::start(needed, OWNERS)
    }

    #[test]
    fn a_failed_primary_is_replaced_by_the_next() {
        let (mut coverage, step) = start(2);
        assert_eq!(step, CoverageStep::Ask(vec![StoreId(1), StoreId(2)]));
        assert_eq!(coverage.on_failed(StoreId(1), "unreachable".into()), CoverageStep::Ask(vec![StoreId(3)]));
        assert_eq!(coverage.on_page(StoreId(2), OwnerPage::default()), CoverageStep::Ask(vec![]));
        assert_eq!(coverage.on_page(StoreId(2), OwnerPage::default()), CoverageStep::Ask(vec![]), "it has answered");
        assert_eq!(coverage.on_page(StoreId(3), OwnerPage::default()), CoverageStep::Enough);
        assert_eq!(coverage.into_pages().len(), 2);
    }

    #[test]
    fn a_slow_primary_is_hedged_and_still_counts() {
        let (mut coverage, _) = start(2);
        assert_eq!(coverage.on_slow(), CoverageStep::Ask(vec![StoreId(3)]));
        assert_eq!(coverage.on_slow(), CoverageStep::Ask(vec![]));
        assert_eq!(coverage.on_failed(StoreId(3), "late".into()), CoverageStep::Ask(vec![]));
        assert_eq!(coverage.on_page(StoreId(1), OwnerPage::default()), CoverageStep::Ask(vec![]));
        assert_eq!(coverage.on_page(StoreId(2), OwnerPage::default()), CoverageStep::Enough);
    }

    #[test]
    fn it_fails_as_soon_as_the_quorum_is_unreachable() {
        let (mut coverage, _) = start(2);
        coverage.on_failed(StoreId(1), "unreachable".into());
        coverage.on_page(StoreId(2), OwnerPage::default());
        let mut late = coverage.clone();
        late.on_deadline();
        assert_eq!(late.shortfall().missing[1], (StoreId(3), "no answer in time".into()));
        assert_eq!(coverage.on_failed(StoreId(3), "moved".into()), CoverageStep::Short);
        let missing = vec![(StoreId(1), "unreachable".into()), (StoreId(3), "moved".into())];
        assert_eq!(coverage.shortfall(), Shortfall { needed: 2, owners: 3, missing });
        assert_eq!(Coverage::start(2, [StoreId(1)]).1, CoverageStep::Short);
    }

    proptest! {
        /// For any behaviour of the primaries it ends with a quorum or without a chance of one, and asks no primary
        /// twice.
        #[test]
        fn it_always_ends(needed in 1u8..5, behaviour in proptest::collection::vec((any::<bool>(), any::<bool>()), 1..6)) {
            let owners: Vec<StoreId> = (0..behaviour.len() as u128).map(StoreId).collect();
            let (mut coverage, mut step) = Coverage::start(needed, owners.clone());
            let (mut queue, mut asked) = (std::collections::VecDeque::new(), vec![]);
            while let CoverageStep::Ask(more) = &step {
                asked.extend(more.clone());
                queue.extend(more.clone());
                let Some(store) = queue.pop_front() else { break };
                let (answers, slow) = behaviour[store.0 as usize];
                if slow && let CoverageStep::Ask(more) = coverage.on_slow() {
                    asked.extend(more.clone());
                    queue.extend(more);
                }
                step = match answers {
                    true => coverage.on_page(store, OwnerPage::default()),
                    false => coverage.on_failed(store, "down".into()),
                };
            }
            let up = behaviour.iter().filter(|(answers, _)| *answers).count();
            prop_assert_eq!(step, if up >= needed as usize { CoverageStep::Enough } else { CoverageStep::Short });
            let mut once = asked.clone();
            once.sort();
            once.dedup();
            prop_assert_eq!(once.len(), asked.len());
        }
    }
}
