//! Runs the guide on a standalone node, with the real TypeScript compiler.

use std::path::Path;
use std::process::Command;

use super::clients::LARGE_INTEGERS;
use super::root;
use crate::node::{Node, search_path, succeed};

const GUIDE: &str = include_str!("../../../../../docs/develop/queries.md");

/// Checks what the guide only claims: wrong names do not compile, and the JSDoc module works too.
const TYPE_CHECKS: &str = r#"
pliant-node schema export --database shop --format jsdoc >client.js
for module in shop client; do
cat >check-$module.ts <<END
import { createClient } from "./$module.js";
const shop = createClient({ url: "$URL" });
const { items } = await shop.get_user({ country: "Norway" });
// @ts-expect-error
items[0]?.name;
// @ts-expect-error
const wrong = () => shop.get_user({ county: "Norway" });
const total: number | null | undefined = (await shop.freight_by_customer()).items[0]?.total;
const status = await shop.place_order({ customer: "heron", product: "6" }).catch((error) => error.status);
console.log("$module", items[0]?.company, typeof total, status);
END
done
npx tsc --strict --exactOptionalPropertyTypes --allowJs --checkJs --module nodenext --target es2022 --outDir checks check-*.ts
node checks/check-shop.js
node checks/check-client.js
"#;

/// Runs a guide's commands for a standalone node in `directory`, after `before` and before `after`. Returns their output.
pub(crate) fn run(guide: &str, directory: &Path, [before, after]: [&str; 2]) -> String {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    let parts: Vec<_> = guide.split("```sh\n").collect();
    let blocks = parts
        .windows(2)
        .filter(|pair| !pair[0].ends_with("<!-- run: kubernetes -->\n"));
    let commands: String = blocks.filter_map(|pair| pair[1].split("```").next()).collect();
    let commands = commands.replace("localhost:6480", &format!("localhost:{}", node.address.port()));
    let mut bash = Command::new("bash");
    bash.args(["-euc", &format!("{before}\n{commands}{after}")])
        .env("PATH", search_path())
        .env("PLIANT_SERVER", node.quic_url())
        .env("TMPDIR", folder.path());
    succeed(bash.current_dir(directory))
}

#[test]
fn guide_works_as_written() {
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(root().join("examples"), folder.path().join("examples")).unwrap();
    let checks = [TYPE_CHECKS, LARGE_INTEGERS].concat();
    let text = run(GUIDE, folder.path(), ["trap 'rm -f running' EXIT", &checks]);
    for expected in [
        r#""postalCode":"02110""#,
        "problems/no-match",
        "by the index [country, name]",
        r#""name":"Fjord Sailmakers""#,
        r#""company":"Fjord Sailmakers""#,
        "problems/unknown-schema-version",
        "shop Fjord Sailmakers number 409",
        "client Fjord Sailmakers number 409",
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
    assert_eq!(
        text.matches("Alder & Ash Joinery (2), Brine Works (2), Ember Roasters (2)\n")
            .count(),
        3,
        "{text}"
    );
    assert!(!text.contains("FAILED"), "{text}");
}
