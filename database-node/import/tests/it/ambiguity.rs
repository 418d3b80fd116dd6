//! Tables with two plausible readings: none is chosen silently, and the suggested flags work.

use pliantdb_import::Options;

use crate::{Read, assert_mentions, read, typed, with};

fn csv(content: &str) -> Read {
    read("t.csv", content, &Options::default()).unwrap()
}

fn refusal(content: &str) -> [String; 1] {
    [read("t.csv", content, &Options::default()).unwrap_err()]
}

fn flags(skip_rows: Option<u64>, delimiter: &str) -> Options {
    with(|options| (options.skip_rows, options.delimiter) = (skip_rows, delimiter.parse().ok()))
}

fn bodies(documents: &[String]) -> Vec<&str> {
    documents
        .iter()
        .map(|document| document.split_once(' ').unwrap().1)
        .collect()
}

#[test]
fn table_above_the_header_is_not_skipped_as_a_title() {
    let below = "name,qty,price\nA,1,2\nB,1,2\nC,1,2\nD,1,2\n";
    let content = format!("name,qty\nTea,1\nMilk,2\n\n{below}");
    assert_mentions(
        &refusal(&content),
        &["\"name,qty\"", "--skip-rows 4", "--skip-rows 0"],
    );
    assert_eq!(
        read("t.csv", &content, &flags(Some(4), ""))
            .unwrap()
            .clean()
            .len(),
        4
    );
    let upper = read("t.csv", &content, &flags(Some(0), "")).unwrap();
    assert_eq!((upper.documents.len(), upper.rejected.len()), (2, 5));
    assert_mentions(
        &refusal(&format!("name,qty\nTea,1\n\n{below}")),
        &["\"Tea,1\"", "--skip-rows 3"],
    );
}

#[test]
fn skipped_titles_are_quoted_in_a_warning() {
    for (title, quoted) in [
        (
            "Parts, by bin\nAccount;17\n\n",
            "\"Parts, by bin\", \"Account;17\"",
        ),
        ("Parts;;\nBy bin;;\n;;\n", "\"Parts\", \"By bin\""),
        ("# a;b\n# c;d\n", "\"# a;b\", \"# c;d\""),
        ("Parts\n\n", "\"Parts\""),
    ] {
        let found = csv(&format!("{title}part;bin;row\nNut;4;1\nPin;5;1\nCap;6;1\n"));
        assert_eq!(
            bodies(&found.documents)[0],
            r#"{"part":"Nut","bin":"4","row":"1"}"#
        );
        assert_mentions(
            &found.warnings,
            &[quoted, &format!("--skip-rows {}", title.lines().count())],
        );
    }
}

#[test]
fn title_as_wide_as_the_table_is_refused() {
    for (title, table) in [
        ("Stock report, January\n\n", "_id,name\nk1,Tea\nk2,Milk\n"),
        ("Stock report, January\n\n", "item,name\nk1,Tea\nk2,Milk\n"),
        ("Stock report, January\n", "_id,name\nk1,Tea\nk2,Milk\n"),
        ("Stock report, January\n", "name,qty\nTea,1\nMilk,2\n"),
        (
            "Stock report, January\nShop, Berlin\n\n",
            "name,qty\nTea,1\nMilk,2\n",
        ),
        (
            "# exported by shop, version two\n",
            "item,name\nk1,Tea\nk2,Milk\n",
        ),
        ("Stock report\n\n", "name\nTea\nMilk\n"),
    ] {
        let (content, lines) = (format!("{title}{table}"), title.lines().count() as u64);
        assert_mentions(&refusal(&content), &["line 1", &format!("--skip-rows {lines}")]);
        assert_eq!(
            read("t.csv", &content, &flags(Some(lines), ""))
                .unwrap()
                .clean()
                .len(),
            2
        );
        assert!(
            read("t.csv", &content, &flags(Some(0), ""))
                .unwrap()
                .clean()
                .len()
                > 2
        );
    }
    let by_item = with(|options| options.id_columns = vec!["item".to_owned()]);
    let error = read("t.csv", "Item, January\n\nitem,name\nk1,Tea\n", &by_item).unwrap_err();
    assert_mentions(&[error], &["--skip-rows 2"]);
    for clean in [
        "#,name\n1,Tea\n2,Milk\n",
        "name,qty\n\nTea,1\nMilk,2\n",
        "a,b\nw,x\n\ny,z\n",
    ] {
        assert_eq!(csv(clean).clean().len(), 2, "{clean}");
    }
}

#[test]
fn one_column_with_other_delimiters_in_its_values_stays_one_column() {
    for (name, delimiter, content) in [
        ("t.csv", ",", "tags\nred;blue\ngreen;red\nblue;black\n"),
        ("t.csv", ",", "tags\n\nred|blue\ngreen|red\nblue|black\n"),
        ("t.csv", ",", "tags\na;b\nc;d\ne;f\n"),
        ("t.csv", ",", "tags\n\n1;2\n3;4\n5;6\n"),
        ("t.tsv", "tab", "tags\nSmith, John\nDoe, Jane\nRoe, Jim\n"),
    ] {
        let values = content.lines().skip(1).filter(|line| !line.is_empty());
        let expected: Vec<String> = values.map(|value| format!(r#"{{"tags":"{value}"}}"#)).collect();
        let found = read(name, content, &Options::default()).unwrap();
        assert_eq!(bodies(&found.documents), expected);
        assert_mentions(&found.warnings, &["single column", "--delimiter", "--skip-rows"]);
        let confirmed = read(name, content, &flags(None, delimiter)).unwrap();
        assert_eq!(confirmed.clean(), found.documents);
    }
}

#[test]
fn title_or_single_column_is_refused_with_a_flag_for_each_reading() {
    for (content, skip) in [
        ("Staff\n\nname;city\nAda;London\nBob;Paris\n", 2),
        ("Stock\nname;qty\nTea;1\nMilk;2\n", 1),
    ] {
        let as_table = format!("--skip-rows {skip} --delimiter ';'");
        assert_mentions(&refusal(content), &[&as_table, "--delimiter ','"]);
        assert_eq!(
            read("t.csv", content, &flags(Some(skip), ";"))
                .unwrap()
                .clean()
                .len(),
            2
        );
        assert_eq!(
            read("t.csv", content, &flags(None, ",")).unwrap().clean().len(),
            3
        );
        assert_eq!(
            read("t.csv", content, &flags(Some(0), ""))
                .unwrap()
                .documents
                .len(),
            3
        );
    }
}

#[test]
fn known_column_names_settle_the_delimiter_and_the_header() {
    assert_eq!(csv("_id,a;b;c\nk,x;y;z\n").clean(), [r#"k {"a;b;c":"x;y;z"}"#]);
    assert_eq!(csv("_id;a, b\nk;x, y\n").clean(), [r#"k {"a, b":"x, y"}"#]);
    assert_eq!(csv("_id\na;b\nc;d\n").clean(), ["a;b {}", "c;d {}"]);
    assert_eq!(csv("_id,\nk,v\n").documents, [r#"k {"":"v"}"#]);
    let options = with(|options| options.id_columns = vec!["key".to_owned()]);
    assert_eq!(
        read("t.csv", "key\na;b\nc;d\n", &options).unwrap().clean(),
        ["a;b {}", "c;d {}"]
    );
}

#[test]
fn commas_in_amounts_and_prose_do_not_win_a_tie() {
    for content in [
        "item;price, EUR\nTea;3,50\nMilk;1,20\n",
        "item;price, net\nTea;3,50 €\nMilk;1,20 €\n",
        "name;city, country\nAda;London, UK\nBob;Paris, France\n",
    ] {
        assert_mentions(&refusal(content), &["','", "';'", "--delimiter"]);
        assert_eq!(
            read("t.csv", content, &flags(None, ";")).unwrap().clean().len(),
            2
        );
    }
    assert_eq!(
        bodies(&csv("a,b;c\nx,y;z\n").documents),
        [r#"{"a":"x","b;c":"y;z"}"#]
    );
}

#[test]
fn point_that_may_separate_thousands_is_rejected_unless_another_column_has_a_decimal_point() {
    for delimiter in [",", ";", "\t", "|"] {
        let content = "_id,count,price\na,1.234,3.5\nb,12,4\n".replace(',', delimiter);
        let found = read("t.csv", content.as_str(), &typed("count:number")).unwrap();
        assert_mentions(&found.rejected, &["\"count\"", "--decimal"]);
        let found = read("t.csv", content, &typed("count:number,price:number")).unwrap();
        if delimiter == ";" {
            assert_mentions(&found.rejected, &["\"count\"", "--decimal"]);
        } else {
            assert_eq!(found.clean()[0], r#"a {"count":1.234,"price":3.5}"#);
        }
    }
    let found = read(
        "t.csv",
        "_id,a,b,c\nx,1.234,3.5,1.234.567\n",
        &typed("a:number,b:number,c:number"),
    );
    assert_mentions(&found.unwrap().rejected, &["\"a\"", "--decimal"]);
}

#[test]
fn contradicting_decimal_marks_are_reported_within_and_beyond_the_sample() {
    let content = "_id,n\na,1234.5\nb,\"1,234\"\nc,\"12,5\"\n";
    let found = read("t.csv", content, &typed("n:number")).unwrap();
    assert_mentions(&found.rejected, &["3: ", "--decimal"]);
    let filler = format!("{};1\n", "x".repeat(3000)).repeat(100);
    let content = format!("text;n\na;12,5\nb;1,234\n{filler}c;1234.5\n");
    let found = read("t.csv", content, &typed("n:number")).unwrap();
    assert_mentions(&found.rejected, &["104: ", "misread", "--decimal"]);
}

#[test]
fn header_with_a_date_in_any_notation_is_refused() {
    for date in [
        "31.01.2024",
        "1/2/2024",
        "6/9/17",
        "31 Jan 2024",
        "2024-01-31 09:30",
    ] {
        assert_mentions(
            &refusal(&format!("Tea;{date}\nMilk;{date}\n")),
            &["line 1", "--columns"],
        );
    }
}

#[test]
fn foreign_file_with_a_quoted_first_name_keeps_its_apostrophes() {
    let found = csv("\"ID\",phone\nk1,'+49 30\n");
    assert_eq!(bodies(&found.documents), [r#"{"ID":"k1","phone":"'+49 30"}"#]);
    assert_mentions(&found.warnings[..1], &["--id-column"]);
    assert_mentions(&found.warnings[1..], &["--unescape-formulas"]);
}

#[test]
fn stray_carriage_return_stays_in_its_cell() {
    for end in ["\n", "\r\n", "\r\r\n"] {
        let found = csv(&format!("_id,a,b{end}k1,x,foo\rbar{end}k2,y,\"z\"{end}"));
        let expected = [r#"k1 {"a":"x","b":"foo\rbar"}"#, r#"k2 {"a":"y","b":"z"}"#];
        assert_eq!(found.documents, expected);
        assert_mentions(&found.warnings, &["line 2", "carriage return"]);
    }
    assert_eq!(csv("_id,a\rb\nk1,x\n").documents, [r#"k1 {"a\rb":"x"}"#]);
    assert_eq!(csv("_id,a\rk1,\"x\ny\nz\"\n").clean(), [r#"k1 {"a":"x\ny\nz"}"#]);
}
