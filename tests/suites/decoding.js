// The tests of `decoding` that use the console.
const assert = require("node:assert/strict");
const { chromium } = require("playwright-core");

const settings = JSON.parse(process.argv[2]);
let page;

// A page does not wait long for a slow registry.
async function open(path) {
  for (let attempt = 0; attempt < 20; attempt++) {
    await page.goto(settings.url + path);
    if (!(await page.getByText("try again").count())) return;
  }
}

const tests = Object.fromEntries(settings.records.map((record) => [`the console decodes ${record.topic}`, async () => {
  await open(`/topics/${record.topic}`);
  assert.deepEqual([await page.locator("tbody .badge.accent").count(), await page.locator(".notice").allInnerTexts()], [2, []]);
  await page.locator("tbody a").click();
  for (const [name, expected] of [["Key", record.key], ["Value", record.value]]) {
    assert.deepEqual(JSON.parse(await page.getByRole("region", { name }).locator("pre:visible").innerText()), expected);
  }
}]));

tests["the console searches the decoded text"] = async () => {
  for (const [topic, field, search, count] of [["orders", "value", '"state":"PAID"', 1], ["orders", "value", "4711", 1], ["orders", "key", "4711", 0],
    ["parcels", "key", "42", 1], ["parcels", "all", "SENT", 1], ["parcels", "all", "NEW", 0]]) {
    await open(`/topics/${topic}?${new URLSearchParams({ field, search })}`);
    assert.equal(await page.locator("tbody tr").count(), count, `${search} in ${topic}`);
  }
};

(async () => {
  const browser = await chromium.launch({ executablePath: settings.chromium, args: settings.args });
  page = await browser.newPage({ viewport: { width: 1360, height: 860 } });
  for (const [name, test] of Object.entries(tests)) {
    const error = await test().catch((it) => it);
    console.log(JSON.stringify([name, error ? "fail" : "pass", error?.stack.slice(0, 900) ?? ""]));
  }
  for (const colorScheme of settings.screenshots ? ["light", "dark"] : []) {
    await page.emulateMedia({ colorScheme });
    for (const { topic } of settings.records) {
      for (const [name, path] of [["records", ""], ["record", "/records/0/0"]]) {
        await open(`/topics/${topic}${path}`);
        await page.screenshot({ path: `${settings.screenshots}/${topic}-${name}-${colorScheme}.png`, fullPage: true });
      }
    }
  }
  await browser.close();
})();
