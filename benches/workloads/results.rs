//! The figures of a job, and their table.

use crate::report::{Table, whole};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Library {
    Udp,
    Enet,
    Baseline,
    Current,
    /// The current wheel, with a grace of 30 s.
    WithGrace,
}

/// What a member uses in a second: bytes with their IP headers, and seconds of CPU time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    pub(crate) sent: f64,
    pub(crate) received: f64,
    pub(crate) cpu: f64,
}

/// How many deliveries were due, and the sorted one-way delays in seconds of the arrivals.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    expected: usize,
    delays: Vec<f64>,
}

impl Arrivals {
    pub(crate) fn add(&mut self, expected: usize, delays: Vec<f64>) {
        assert!(delays.len() <= expected, "a message was delivered twice");
        self.expected += expected;
        self.delays.extend(delays);
        self.delays.sort_by(f64::total_cmp);
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.delays.len() == self.expected
    }

    fn percentile(&self, percent: usize) -> String {
        let rank = (self.delays.len() * percent).div_ceil(100);
        rank.checked_sub(1).map_or("-".into(), |index| whole(self.delays[index] * 1000.0))
    }
}

#[derive(Debug)]
struct Row {
    case: &'static str,
    library: Library,
    cost: Cost,
    arrivals: Arrivals,
}

#[derive(Debug, Default)]
pub(crate) struct Results(Vec<Row>);

impl Results {
    pub(crate) fn add(
        &mut self,
        case: &'static str,
        library: Library,
        cost: Cost,
        arrivals: Arrivals,
    ) {
        self.0.push(Row { case, library, cost, arrivals });
    }

    pub(crate) fn print(mut self) {
        self.0.sort_by_key(|row| row.case);
        let headings = "case,library,up kbit/s,/UDP,/ENet,/base,MB/day,CPU %,/UDP,/ENet,/base,\
                        arrived %,p50 ms,p99 ms,max ms";
        let mut table = Table::new(&Vec::from_iter(headings.split(',')));
        for row @ Row { case, library, cost, arrivals } in &self.0 {
            let name = match library {
                Library::Udp => "UDP mesh",
                Library::Enet => "ENet",
                Library::Baseline => "baseline",
                Library::Current => "EMNetChain",
                Library::WithGrace => "with grace",
            };
            let mut cells = vec![(*case).to_owned(), name.to_owned()];
            cells.push(format!("{:.1}", cost.sent * 8.0 / 1000.0));
            cells.extend(self.ratios(row, |cost| cost.sent));
            cells.push(whole((cost.sent + cost.received) * 86_400.0 / 1e6));
            cells.push(format!("{:.2}", cost.cpu * 100.0));
            cells.extend(self.ratios(row, |cost| cost.cpu));
            let share = arrivals.delays.len() as f64 / arrivals.expected as f64;
            cells.push(format!("{:.2}", share * 100.0));
            cells.extend([50, 99, 100].map(|percent| arrivals.percentile(percent)));
            table.row(cells);
        }
        table.print();
    }

    /// Divides a row's figure by the same figure of the UDP mesh, ENet and the baseline. The UDP
    /// mesh has only an unreliable case, which is the divisor for all cases of its job.
    fn ratios(&self, row: &Row, figure: fn(&Cost) -> f64) -> [String; 3] {
        [Library::Udp, Library::Enet, Library::Baseline].map(|library| {
            let mut rows = self.0.iter().filter(|it| it.library == library);
            let other = rows.find(|it| it.case == row.case || library == Library::Udp);
            other.map_or("-".into(), |it| format!("{:.2}", figure(&row.cost) / figure(&it.cost)))
        })
    }
}
