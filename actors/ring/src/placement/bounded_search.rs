//! The best sequence with exact shares, by dynamic programming (Bellman 1957). The cost of a member depends only on the
//! last few members, so only the cheapest sequence to each combination of these must be kept. For exact shares it must
//! be kept for each combination of counts as well, which would be too many. So only counts close to those of a given,
//! nearly correct sequence are considered. The result is then used as the next given sequence, and is finally the best
//! of all whose counts stay close to it. This module does not know what members are, nor what they cost.

/// Limit for the memory of one pass.
const MEMORY_MAX: usize = 32_000_000;
/// The maximum difference between a count and that of the given sequence.
const RADIUS_MAX: usize = 5;
/// The number of passes. Each starts from the result of the last one.
const PASSES: usize = 12;
/// The number of passes without an improvement after which the search ends.
const IDLE_PASSES: usize = 2;
/// The number of transitions that take as long as one exchange of the search.
const TRANSITIONS_PER_STEP: u64 = 64;
/// The cost of a state that cannot be reached.
const NEVER: u64 = u64::MAX >> 1;

/// A transition to a state: the previous state, the member that is no longer remembered, and the cost.
struct Transition {
    from: usize,
    first: u8,
    cost: u64,
}

/// The parameters of the sequences. Positions form a circle.
pub(super) struct Form {
    /// The number of different members.
    pub members: usize,
    /// How many of the last members the cost depends on.
    pub remembered: usize,
    /// The present member at each position. Any other costs one move.
    pub home: Vec<Option<u16>>,
    /// The lowest and highest count of each member.
    pub ranges: Vec<(usize, usize)>,
    /// The count from which on a member should have an even number of positions.
    pub even_from: Vec<usize>,
    /// Which cost function applies at each position.
    pub kind: Vec<u8>,
}

/// A search for the best sequence.
pub(super) struct BoundedSearch {
    form: Form,
    /// The number of each state, if it is allowed.
    numbers: Vec<Option<usize>>,
    memories: Vec<usize>,
    /// The transitions by kind and state.
    ways: Vec<Vec<Vec<Transition>>>,
    way_count: usize,
}

/// The parameters of a search.
#[derive(Clone, Copy)]
pub(super) struct RefineOptions {
    /// Whether the result may begin differently from the given sequence.
    pub anywhere: bool,
    /// The maximum number of transitions in a pass.
    pub work_max: usize,
    /// The same limit for the narrowest range of counts, without which no exact sequence could be found.
    pub narrowest_work_max: usize,
    /// Whether members that should have an even number of positions must have one, if any sequence allows it.
    pub even: bool,
}

/// A sequence with its cost.
pub(super) type PricedSequence = (u64, Vec<u16>);

impl BoundedSearch {
    /// `cost` returns the cost of a window by its kind and its members, the last one first, or `None` if it is not
    /// allowed.
    pub(super) fn new(form: Form, cost: &dyn Fn(usize, &[usize]) -> Option<u64>) -> Self {
        let count = form.members;
        let states = count.pow(form.remembered as u32);
        let kinds = form.kind.iter().copied().max().map_or(1, |kind| usize::from(kind) + 1);
        let mut bounded_search =
            Self { numbers: vec![None; states], memories: Vec::new(), ways: Vec::new(), way_count: 0, form };

        // Cost every window, and number the states that an allowed window leads to.
        let mut costs = vec![vec![None; states * count]; kinds];
        let mut latest = vec![0; bounded_search.form.remembered + 1];
        for window in 0..states * count {
            let mut rest = window;
            for name in &mut latest {
                *name = rest % count;
                rest /= count;
            }
            for (kind, costs) in costs.iter_mut().enumerate() {
                costs[window] = cost(kind, &latest);
                if costs[window].is_some() && bounded_search.numbers[window % states].is_none() {
                    bounded_search.numbers[window % states] = Some(bounded_search.memories.len());
                    bounded_search.memories.push(window % states);
                }
            }
        }

        for costs in &costs {
            let mut of_kind = Vec::with_capacity(bounded_search.memories.len());
            for memory in &bounded_search.memories {
                let ways: Vec<Transition> = (0..count)
                    .filter_map(|first| {
                        let window = first * states + memory;
                        let from = bounded_search.numbers[window / count]?;
                        let cost = costs[window]?;
                        Some(Transition { from, first: first as u8, cost })
                    })
                    .collect();
                of_kind.push(ways);
            }
            bounded_search.way_count = bounded_search.way_count.max(of_kind.iter().map(Vec::len).sum());
            bounded_search.ways.push(of_kind);
        }

        bounded_search
    }

    /// The best sequence close to `followed`, if one with exact shares was found.
    pub(super) fn refined(
        &self,
        followed: &[u16],
        options: RefineOptions,
        steps_max: u64,
        spent: &mut u64,
    ) -> Option<PricedSequence> {
        let places = followed.len();
        let dimensions = self.form.members as u32 - 1;
        let cells = |radius: usize| (2 * radius + 1).saturating_pow(dimensions);
        let radius = (1..=RADIUS_MAX).rev().find(|radius| {
            let work_max = if *radius == 1 { options.narrowest_work_max } else { options.work_max };
            cells(*radius).saturating_mul(places * self.way_count) <= work_max
                && cells(*radius).saturating_mul(places * self.memories.len()) <= MEMORY_MAX
        })?;
        let work = (cells(radius) * places * self.way_count) as u64 / TRANSITIONS_PER_STEP;

        let mut best: Option<PricedSequence> = None;
        let mut take = |found: Option<PricedSequence>| match found {
            Some(found) if best.as_ref().is_none_or(|best| found.0 < best.0) => best.insert(found).1.clone(),
            _ => Vec::new(),
        };
        let mut followed = followed.to_vec();

        if options.anywhere {
            for beginning in 0..self.memories.len() {
                *spent += work;
                let found = take(self.pass(&followed, 0, beginning, radius, options.even));
                if !found.is_empty() && beginning + 1 == self.memories.len() {
                    followed = found;
                }
            }
        }

        let mut idle = 0;
        for pass in 0..PASSES {
            if *spent >= steps_max || idle >= IDLE_PASSES {
                break;
            }
            *spent += work;
            idle += 1;
            let origin = pass * places * 3 / 8 % places;
            let Some(beginning) = self.numbers[self.memory_before(&followed, origin)] else { continue };
            let found = take(self.pass(&followed, origin, beginning, radius, options.even));
            if !found.is_empty() {
                followed = found;
                idle = 0;
            }
        }

        best
    }

    fn memory_before(&self, sequence: &[u16], place: usize) -> usize {
        let places = sequence.len();
        let remembered = self.form.remembered;
        (0..remembered).fold(0, |memory, step| {
            let at = (place + places * remembered - remembered + step) % places;
            memory * self.form.members + usize::from(sequence[at])
        })
    }

    fn nearest(&self, member: usize, share: usize) -> usize {
        let (least, most) = self.form.ranges[member];
        share.clamp(least, most)
    }

    /// The cheapest sequence with exact shares that reaches `origin` in the state `beginning`, and whose counts differ
    /// by at most `radius` from those of `followed`.
    fn pass(
        &self,
        followed: &[u16],
        origin: usize,
        beginning: usize,
        radius: usize,
        even: bool,
    ) -> Option<PricedSequence> {
        let places = followed.len();
        let count = self.form.members;
        let cells = (2 * radius + 1).pow(count as u32 - 1);
        let schedule = self.schedule(followed, origin);

        let states = self.memories.len();
        let width = cells + 1; // the last cell stands for states that cannot be reached
        let mut costs = vec![NEVER; states * width];
        costs[beginning * width + cells / 2] = 0;
        let mut next = vec![NEVER; states * width];
        let mut back = vec![0u8; places * states * cells];
        let mut sources = vec![vec![cells; cells]; count];
        let at = |step: usize| (origin + step) % places;

        for step in 0..places {
            sources_of(&schedule, step, radius, &mut sources);
            let ways = &self.ways[usize::from(self.form.kind[at(step)])];
            let home = self.form.home[at(step)].map(usize::from);
            for state in 0..states {
                let member = self.memories[state] % count;
                let moves = u64::from(home.is_some_and(|home| home != member));
                let target = &mut next[state * width..][..cells];
                target.fill(NEVER);
                let firsts = &mut back[(step * states + state) * cells..][..cells];
                for way in &ways[state] {
                    let from = &costs[way.from * width..][..width];
                    let price = way.cost + moves;
                    for ((cost, first), source) in
                        target.iter_mut().zip(firsts.iter_mut()).zip(&sources[member])
                    {
                        let candidate = from[*source] + price;
                        if candidate < *cost {
                            *cost = candidate;
                            *first = way.first;
                        }
                    }
                }
            }
            std::mem::swap(&mut costs, &mut next);
        }

        // The sequence is a circle, so it must end in the state where it began.
        let (_, cost, mut cell) = (0..cells)
            .filter(|cell| costs[beginning * width + cell] < NEVER)
            .filter_map(|cell| {
                let shares = self.shares(&schedule, cell, radius)?;
                Some((if even { self.odd(&shares) } else { 0 }, costs[beginning * width + cell], cell))
            })
            .min()?;

        // Trace the chosen path backwards.
        let mut sequence = vec![0u16; places];
        let mut state = beginning;
        let leading = self.numbers.len() / count;
        for step in (0..places).rev() {
            let member = self.memories[state] % count;
            sequence[at(step)] = member as u16;
            let first = usize::from(back[(step * states + state) * cells + cell]);
            sources_of(&schedule, step, radius, &mut sources);
            cell = sources[member][cell];
            state = self.numbers[first * leading + self.memories[state] / count]?;
        }
        Some((cost, sequence))
    }

    /// The planned count of each member but the last before each step and at the end: the counts of `followed`,
    /// adjusted evenly so that the final ones are allowed.
    fn schedule(&self, followed: &[u16], origin: usize) -> Vec<Vec<i64>> {
        let places = followed.len();
        (0..self.form.members - 1)
            .map(|member| {
                let share = followed.iter().filter(|other| usize::from(**other) == member).count();
                let tilt = self.nearest(member, share) as i64 - share as i64;
                let mut so_far = 0;
                (0..=places)
                    .map(|step| {
                        let due = so_far + (tilt * step as i64).div_euclid(places as i64);
                        if step < places && usize::from(followed[(origin + step) % places]) == member {
                            so_far += 1;
                        }
                        due
                    })
                    .collect()
            })
            .collect()
    }

    /// The final counts, if they are allowed.
    fn shares(&self, schedule: &[Vec<i64>], cell: usize, radius: usize) -> Option<Vec<usize>> {
        let side = 2 * radius + 1;
        let mut rest = cell;
        let mut left = self.form.home.len();
        let mut shares = Vec::with_capacity(self.form.members);
        for due in schedule {
            let due = due.last().copied().unwrap_or(0) + (rest % side) as i64 - radius as i64;
            rest /= side;
            let share = usize::try_from(due).ok()?;
            left = left.checked_sub(share)?;
            shares.push(share);
        }
        shares.push(left);
        shares
            .iter()
            .enumerate()
            .all(|(member, share)| self.nearest(member, *share) == *share)
            .then_some(shares)
    }

    /// Whether any member may be required to have an even number of positions.
    pub(super) fn may_be_odd(&self) -> bool {
        self.form.even_from.iter().zip(&self.form.ranges).any(|(from, range)| range.1 >= *from)
    }

    fn odd(&self, shares: &[usize]) -> usize {
        shares
            .iter()
            .zip(&self.form.even_from)
            .filter(|(share, from)| share >= from && *share % 2 == 1)
            .count()
    }
}

/// For each member, the cell from which it leads to each cell.
fn sources_of(schedule: &[Vec<i64>], step: usize, radius: usize, sources: &mut [Vec<usize>]) {
    let side = 2 * radius as i64 + 1;
    let cells = side.pow(schedule.len() as u32);
    for (member, sources) in sources.iter_mut().enumerate() {
        for (cell, source) in sources.iter_mut().enumerate() {
            let mut rest = cell as i64;
            let mut from = 0;
            let mut place = 1;
            for (other, due) in schedule.iter().enumerate() {
                let before = rest % side - i64::from(other == member) + due[step + 1] - due[step];
                if !(0..side).contains(&before) {
                    from = cells;
                    break;
                }
                from += before * place;
                place *= side;
                rest /= side;
            }
            *source = from as usize;
        }
    }
}
