//! The generated clients never round an integer, and retry a write whose outcome is unknown.

/// Runs where the guide has installed the TypeScript compiler.
pub(super) const LARGE_INTEGERS: &str = concat!(
    r#"
curl -fsS -X PUT "$URL/v1/numbers"
pliant-node schema apply --database numbers - <<END
version: 1
collections:
  values: {fields: {count: {type: integer}, mass: {type: number}, more: {type: object}}}
endpoints:
  add:
    parameters: {count: {type: integer}, mass: {type: number}, more: {type: object}}
    write: [{insert: values, set: {count: params.count, mass: params.mass, more: params.more}}]
  find:
    parameters: {counts: {type: array, items: {type: integer}, required: true}}
    from: values
    where: doc.count in params.counts
    fallback: {scan: {maxDocuments: 100}}
END
pliant-node schema export --database numbers --format typescript >typed.ts
pliant-node schema export --database numbers --format jsdoc >plain.js
for module in typed plain; do
sed "s|MODULE|$module|; s|SERVER|$URL|g" >integers-$module.ts <<'END'
"#,
    include_str!("large_integers.ts"),
    r"END
done
npx tsc --strict --exactOptionalPropertyTypes --allowJs --checkJs --module nodenext --target es2022 --outDir checks integers-*.ts
node checks/integers-typed.js
node checks/integers-plain.js
"
);
