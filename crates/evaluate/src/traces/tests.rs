//! Tests of the trace formats and their spellings.
use super::*;

fn series(text: impl AsRef<[u8]>) -> Series {
    match parse(text.as_ref()) {
        Ok(Content::Series(series)) => series,
        other => panic!("{:?} gave {other:?}", String::from_utf8_lossy(text.as_ref())),
    }
}

fn points(series: &Series) -> Vec<(f64, f64)> {
    series.samples.iter().map(|sample| (sample.time_s - series.samples[0].time_s, sample.value)).collect()
}

#[test]
fn every_spelling_of_a_rate_trace_gives_the_same_series() {
    let clean = series("0 1.5\n2.5 3\n4 0\n");
    assert_eq!(
        (clean.quantity, points(&clean)),
        (Quantity::Capacity, vec![(0.0, 1.5), (2.5, 3.0), (4.0, 0.0)])
    );
    for text in [
        "\u{feff}0\t1.5\r\n2.5\t3\r\n\r\n4\t0",
        "0 1.5\r2.5 3\r4 0\r",
        "# seconds Mbit/s\n  0   1.5  # start\n// note\n2.5\t3e0\n4 0\n",
        "seconds Mbit/s\n0\t1.5\n2.5\t3\n4\t0\n",
        "\"Time\",\"Rate\"\n\"0\",\"1.5\"\n\"2.5\",\"3\"\n,\n\"4\",\"0\"\n",
        "0, 1.5,,\n2.5, 3,,\n4, 0,,\n",
        "sep=;\n0;1,5\n2,5;3\n4;0\n",
        "\"0\",\"1,5\"\n\"2,5\",\"3\"\n\"4\",\"0\"\n",
        "\"0 1.5\"\n\"2.5 3\"\n\"4 0\"\n",
        "0\t1,5\n2,5\t3\n4\t0\n",
        "2.5 3\n0 1.5\n3 NaN\n3.5 -1\n4 0\n5",
        "Link report,\n,\nTime,Rate\n0,1.5\n2.5,3\n4,0\n",
        "peer,seconds,mbps\na,0,1.5\na,2.5,3\na,4,0\n",
    ] {
        assert_eq!(series(text), clean, "{text:?}");
    }
    let utf16: Vec<u8> =
        "\u{feff}0\t1.5\r\n2.5\t3\r\n4\t0".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(series(utf16), clean);
}

#[test]
fn every_spelling_of_a_date_gives_the_same_time() {
    for (first, second) in [
        ("2016-03-04 23:55:00", "2016-03-05 00:00:00"),
        ("2016-03-04T23:55:00.000Z", "2016-03-05T01:30:00+01:30"),
        ("2016.03.04_23.55.00", "2016-03-05"),
        ("04/03/2016 23:55", "05/03/2016 00:00"),
        ("3/4/16 11:55 PM", "3/5/16 12:00 AM"),
        ("1457135700", "1457136000000"),
    ] {
        let found = series(format!("timestamp,value\n{first},7\n{second},8\n"));
        assert_eq!((found.quantity, found.samples[0].time_s), (Quantity::Other, 1_457_135_700.0), "{first}");
        assert_eq!(points(&found), [(0.0, 7.0), (300.0, 8.0)], "{first}");
    }
    let spaced = series("timestamp value\n2016-03-04 23:55:00 7\n2016-03-05 00:00:00 8\n");
    assert_eq!(points(&spaced), [(0.0, 7.0), (300.0, 8.0)]);
}

#[test]
fn a_downlink_bitrate_is_converted_from_kilobits() {
    let found =
        series("Timestamp,Mode,DL_bitrate\n2020.02.14_09.38.22,LTE,2000\n2020.02.14_09.38.25,5G,500\n");
    assert_eq!((found.quantity, points(&found)), (Quantity::Capacity, vec![(0.0, 2.0), (3.0, 0.5)]));
    for rate in ["2 000", "2,000.0", "2.000,0"] {
        let text = format!("Timestamp;DL Bitrate\n2020.02.14_09.38.22;{rate}\n2020.02.14_09.38.25;500\n");
        assert_eq!(series(text), found, "{rate}");
    }
}

#[test]
fn a_timeout_is_dropped_and_its_label_moves_to_the_next_rtt() {
    let found = series("epoch;rtt;cp\n0;20;0\n240;-3;1\n480;35;0\n");
    assert_eq!((found.quantity, found.is_labelled), (Quantity::Rtt, true));
    assert_eq!(found.samples[1], Sample { time_s: 480.0, value: 35.0, is_change: true });
}

#[test]
fn matrices_and_arrivals_are_recognised() {
    let steps = vec![(0..9).map(f64::from).collect::<Vec<f64>>(); 2];
    assert_eq!(parse(&b"0 1 2 3 4 5 6 7 8\n".repeat(2)), Ok(Content::Matrices(Matrices { sites: 3, steps })));
    let arrivals = parse(b"TIMESTAMP,In,Out\n2023-11-16 18:15:46.5,374,44\n2023-11-16 18:15:50.75,396,1\n");
    let expected = [Arrival { time_s: 0.0, size: Some(374.0) }, Arrival { time_s: 4.25, size: Some(396.0) }];
    assert_eq!(arrivals, Ok(Content::Arrivals(expected.to_vec())));
}

#[test]
fn other_files_are_refused_with_their_reason() {
    for (bytes, reason) in [
        (&b"# nothing\n\n"[..], Unreadable::Empty),
        (b"\x80\x04\x95", Unreadable::Pickle),
        (b"\x7fELF\0", Unreadable::Binary),
        (b"Read me\nfirst, please\nthank you\n", Unreadable::UnknownFormat),
        (b"1\n2\n3\n", Unreadable::UnknownFormat),
        (b"0 1\n1 2\na\nb\nc\n", Unreadable::TooFewRows { usable: 2, rows: 5 }),
        (b"timestamp,value\n45365.9583,1\n45365.9618,2\n", Unreadable::SpreadsheetDates),
        (b"5 1\n5 2\n", Unreadable::NoDuration),
        (b"timestamp,value\n13/01/2016,1\n01/14/2016,1\n", Unreadable::MixedDates),
    ] {
        assert_eq!(parse(bytes), Err(reason));
    }
}

#[test]
fn a_bin_is_the_mean_of_its_samples_and_a_gap_holds_the_last_value() {
    let found = series("10 1\n11 3\n16 5\n9e10 7\n");
    assert_eq!(found.bins(2.0, 5), [2.0, 2.0, 2.0, 5.0, 5.0]);
    assert_eq!(found.interval_s(), 5.0);
}
