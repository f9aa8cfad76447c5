//! Tests of the trace formats and their spellings.
use super::*;

fn all_series(text: impl AsRef<[u8]>) -> Vec<Series> {
    let shown = String::from_utf8_lossy(text.as_ref());
    let series = |part: LabelledContent| match part.content {
        Content::Series(series) => series,
        other => panic!("{shown:?} gave {other:?}"),
    };
    parse(text.as_ref())
        .unwrap_or_else(|reason| panic!("{shown:?}: {reason}"))
        .into_iter()
        .map(series)
        .collect()
}

fn series(text: impl AsRef<[u8]>) -> Series {
    let [only] = all_series(text).try_into().unwrap();
    only
}

fn content(text: &[u8]) -> Content {
    parse(text).unwrap().remove(0).content
}

/// The values, rounded to hide the error of a conversion between units.
fn values(series: &Series) -> Vec<f64> {
    series.samples.iter().map(|sample| (sample.value * 1e6).round() / 1e6).collect()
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
fn the_column_shows_whether_a_mark_separates_thousands() {
    for (fields, expected) in [
        (["950", "1,020", "1,101"], [950.0, 1020.0, 1101.0]),
        (["950", "1.020", "1.101"], [950.0, 1020.0, 1101.0]),
        (["2.5", "1,021", "1,000,000"], [2.5, 1021.0, 1e6]),
        (["2,5", "1,021", "1.021"], [2.5, 1.021, 1021.0]),
        (["0.950", "1.020", "950"], [0.95, 1.02, 950.0]),
        (["1.020", "2.125", "3"], [1.02, 2.125, 3.0]),
        (["950", "1 020", "1'020.5"], [950.0, 1020.0, 1020.5]),
        (["950 kb/s", "1.020 Mb/s", "1 MB/s"], [0.95, 1.02, 8.0]),
        (["0", "1 MiB/s", "2Gbps"], [0.0, 8.388_608, 2000.0]),
        (["950", "1.2 K", "3M"], [950.0, 1200.0, 3e6]),
    ] {
        let [first, second, third] = fields;
        let text = format!("time,value\n0,\"{first}\"\n1,\"{second}\"\n2,\"{third}\"\n");
        assert_eq!(values(&series(text)), expected, "{fields:?}");
    }
    assert_eq!(points(&series("time,value\n990,1\n\"1,020\",2\n")), [(0.0, 1.0), (30.0, 2.0)]);
}

#[test]
fn a_number_that_cannot_be_read_with_certainty_is_refused_with_its_line() {
    for (text, message) in [
        ("time,value\r\n\r\n0,950\r\n1,\"1,021\"\r\n", "line 4: \"1,021\" may have decimals or a thousands"),
        ("time,value\n0,\"1,020\"\n1,\"1,021\"\n", "line 2: \"1,020\" may have"),
        ("0 950\n1 1.021\n", "line 2: \"1.021\" may have"),
        ("time,value\n0,950\n# note\n1,1,020\n", "line 4 has 3 fields instead of 2"),
        ("time,value\n0,1,020\n1,950\n", "line 2 has 3 fields instead of 2"),
        ("0 950\n1 1 020\n2 900\n", "line 2 has 3 fields"),
        ("0 950\n1 2 furlongs\n2 900\n", "line 2 has 3 fields"),
        ("time,value\n0,950\n1,12 mb/s\n2,900\n", "line 3: cannot read \"12 mb/s\""),
        ("time,value\n0,950\n1,\"1,02,0\"\n2,900\n", "line 3: cannot read"),
        ("time,value\n0,950\n1,1 Gb/s\n", "line 2: the unit is missing"),
        ("time,value\n0,9 ms\n1,1 Gb/s\n", "line 3: the unit is missing or does not match"),
    ] {
        let reason = parse(text.as_bytes()).unwrap_err().to_string();
        assert!(reason.starts_with(message), "{text:?}: {reason}");
    }
}

#[test]
fn units_in_the_header_and_separate_dates_are_applied() {
    for text in [
        "Time (ms),Rate (MB/s)\n0,1\n30000,2\n",
        "Time (min)  Rate [kbit/s]\n0 8000\n0.5 16000\n",
        "time_s,bytes_per_second\n0,1e6\n30,2e6\n",
        "0 8 Mbit/s\n30 2 MB/s\n",
        "Date,Time,Mbps\n2026-03-04,23:59:45,8\n2026-03-05,00:00:15,16\n",
        "date time mbps\n2026-03-04 23:59:45 8\n2026-03-05 00:00:15 16\n",
        "2026-03-04;23:59:45;8\n2026-03-05;00:00:15;16\n",
        "timestamp,tx_bytes\n0,0\n30,30000000\n60,90000000\n",
    ] {
        let found = series(text);
        assert_eq!(
            (found.quantity, found.duration_s(), values(&found)),
            (Quantity::Capacity, 30.0, vec![8.0, 16.0]),
            "{text:?}"
        );
    }
}

#[test]
fn the_exports_of_monitoring_tools_give_one_series_for_each_link() {
    for text in [
        "timestamp,rx,tx\n0,1,3\n30,2,4\n",
        "peer,seconds,mbps\na,0,1\nb,0,3\na,30,2\nb,30,4\n",
        "\"Time\",\"10.0.0.1:9100\",\"eth0, out\"\n2026-03-04 10:00:00,1 Mb/s,3000 kb/s\n2026-03-04 10:00:30,2 Mb/s,4 Mb/s\n",
        "      in      out\n\n1772618400: 1.0e+00 3.0e+00\n1772618430: 2,0e+00 4.0e+00\n1772618460: -nan -nan\n",
        "7,\"Net, Inc.\",Rome,2026-03-04T10:00:00.5Z,9.1,20.5,1e6,3e6,,192.0.2.1\n\
         7,Net,Rome,2026-03-04T10:00:30.5Z,9.1,20.5,2000000.0,4e6,,192.0.2.1\n",
        "Server ID,Sponsor,Server Name,Timestamp,Distance,Ping,Download,Upload,Share,IP Address\n\
         7,Net,Rome,2026-03-04T10:00:00Z,9,20,1e6,3e6,,192.0.2.1\n7,Net,Rome,2026-03-04T10:00:30Z,9,20,2e6,4e6,,192.0.2.1\n",
        r#"{"status":"success","data":{"resultType":"matrix","result":[
            {"metric":{"device":"eth0"},"values":[[0,"1"],[30,"2"],[60,"NaN"]]},
            {"metric":{"device":"eth2"},"values":[[0,"1"]]},
            {"metric":{"device":"eth1"},"values":[[0,"3"],[30,"4"]]}]}}"#,
        r#"{"start":{"connected":[],"timestamp":{"timesecs":1772618400}},"intervals":[
            {"sum":{"start":0,"end":30,"bits_per_second":9,"omitted":true}},
            {"sum":{"start":0,"end":30.001,"bits_per_second":1e6},"sum_bidir_reverse":{"start":0,"end":30,"bits_per_second":3e6}},
            {"sum":{"start":30.001,"end":60,"bits_per_second":2e6},"sum_bidir_reverse":{"start":30,"end":60,"bits_per_second":4e6}},
            {"sum":{"start":60,"end":60.04,"bits_per_second":9e9}}],"end":{}}"#,
    ] {
        let found = all_series(text);
        assert_eq!(found.iter().map(values).collect::<Vec<_>>(), [[1.0, 2.0], [3.0, 4.0]], "{text}");
        assert!(found.iter().all(|series| series.duration_s() == 30.0), "{text}");
    }
}

#[test]
fn a_prometheus_counter_becomes_a_rate_across_a_reset() {
    let found = series(
        r#"[{"metric":{"__name__":"node_network_transmit_bytes_total"},
             "values":[[0,"5000000"],[10,"15000000"],[20,"35000000"],[30,"0"],[40,"10000000"]]}]"#,
    );
    assert_eq!((found.quantity, values(&found)), (Quantity::Capacity, vec![8.0, 16.0, 8.0]));
}

#[test]
fn appended_and_streamed_iperf3_tests_form_one_series() {
    let start = |time| format!(r#"{{"connected":[],"timestamp":{{"timesecs":{time}}}}}"#);
    let interval = |rate| format!(r#"{{"streams":[],"sum":{{"start":0,"end":1,"bits_per_second":{rate}}}}}"#);
    let appended = |(time, rate)| format!(r#"{{"start":{},"intervals":[{}]}}"#, start(time), interval(rate));
    let streamed = |(time, rate)| {
        let (start, interval) = (start(time), interval(rate));
        format!(
            r#"{{"event":"start","data":{start}}} {{"event":"interval","data":{interval}}} {{"event":"end","data":{{}}}}"#
        )
    };
    let tests = [(100, 1e6), (160, 2e6)];
    for text in [tests.map(appended).join("\n"), tests.map(streamed).join("\n")] {
        assert_eq!(points(&series(&text)), [(0.0, 1.0), (60.0, 2.0)], "{text}");
    }
}

#[test]
fn json_without_a_series_is_refused_with_its_cause() {
    for (text, cause) in [
        (
            r#"{"status":"success","data":{"resultType":"vector","result":[{"metric":{},"value":[0,"1"]}]}}"#,
            "query_range",
        ),
        (r#"{"status":"error","error":"parse error"}"#, "parse error"),
        (r#"{"start":{"connected":[]},"intervals":[],"error":"unable to connect"}"#, "unable to connect"),
        (r#"[{"values":[[0,"1,5"],[1,"2"]]}]"#, "\"1,5\" at 0 is not a number"),
        ("{\"intervals\":[\n{\"sum\":", "line 2"),
        (r#"{"name":"package"}"#, "unknown format"),
    ] {
        let reason = parse(text.as_bytes()).unwrap_err().to_string();
        assert!(reason.contains(cause), "{text}: {reason}");
    }
}

#[test]
fn matrices_and_arrivals_are_recognised() {
    let steps = vec![(0..9).map(f64::from).collect::<Vec<f64>>(); 2];
    assert_eq!(content(&b"0 1 2 3 4 5 6 7 8\n".repeat(2)), Content::Matrices(Matrices { sites: 3, steps }));
    let arrivals = content(b"TIMESTAMP,In,Out\n2023-11-16 18:15:46.5,374,44\n2023-11-16 18:15:50.75,396,1\n");
    let expected = [Arrival { time_s: 0.0 }, Arrival { time_s: 4.25 }];
    assert_eq!(arrivals, Content::Arrivals(expected.to_vec()));
}

#[test]
fn other_files_are_refused_with_their_reason() {
    for (bytes, reason) in [
        (&b"# nothing\n\n"[..], Unreadable::Empty),
        (b"\x80\x04\x95", Unreadable::UnknownFormat),
        (b"\x7fELF\0", Unreadable::UnknownFormat),
        (b"Read me\nfirst, please\nthank you\n", Unreadable::UnknownFormat),
        (b"1\n2\n3\n", Unreadable::UnknownFormat),
        (b"0 1\n1 2\na\nb\nc\n", Unreadable::TooFewRows { usable: 2, rows: 5 }),
        (b"timestamp,value\n45365.9583,1\n45365.9618,2\n", Unreadable::SpreadsheetDates),
        (b"Time,rx,tx\n45365.9583,1,3\n45365.9618,2,4\n", Unreadable::SpreadsheetDates),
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
