// The tests of `console`. They run in order, and later ones use the topics and groups of earlier ones.
const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const fs = require("node:fs");
const { chromium } = require("playwright-core");

const settings = JSON.parse(process.argv[2]);
const HOSTILE = `<script>window.ran=1</script><img src=x onerror="window.ran=1">`;
const adminPassword = fs.readFileSync(`${settings.data}/certs/admin-password`, "utf8").trim();
const varve = (line, input) => execFileSync(settings.varve, Array.isArray(line) ? line : line.split(" "), { input, encoding: "utf8", stdio: "pipe" });
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const children = [];
const background = (line) => children[children.push(spawn(settings.varve, line.split(" "), { stdio: ["pipe", "ignore", "ignore"] })) - 1];
// What must never happen: an error of the script, a violation of the policy, a request to another host.
const violations = [];
let browser, page;

async function logIn(user, password) {
  page = await browser.newPage({ viewport: { width: 1360, height: 860 } });
  page.setDefaultTimeout(30000);
  page.on("pageerror", (error) => violations.push(error.message));
  page.on("console", (it) => it.text().includes("Content Security Policy") && violations.push(it.text()));
  page.on("request", (it) => it.url().startsWith(settings.url) || violations.push(it.url()));
  await open("");
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
}

const open = (path) => page.goto(settings.url + path);
const see = (text, within = page) => within.getByText(text).filter({ visible: true }).first().waitFor();
const column = (number) => page.locator(`main tbody td:nth-child(${number})`).allInnerTexts();

async function follow(role, name) {
  await Promise.all([page.waitForEvent("load"), page.getByRole(role, { name, exact: true }).first().click()]);
}

async function eventually(path, text) {
  for (let attempt = 0; attempt < 120; attempt++) {
    await open(path);
    if (await page.getByText(text).count()) return;
    await sleep(500);
  }
  assert.fail(`${path} lacks ${text}`);
}

// Opens a dialog, fills its fields by their names, and submits it. Returns its error, if there is one.
async function submit(button, fields, within = page) {
  if (!(await page.locator("dialog[open]").count())) await within.getByRole("button", { name: button, exact: true }).click();
  const dialog = page.locator("dialog[open]");
  for (const [name, value] of Object.entries(fields)) await dialog.locator(`[name=${name}]`).fill(value);
  const [responded, loaded] = [page.waitForResponse((it) => it.request().method() === "POST"), page.waitForEvent("load").catch(() => {})];
  await dialog.getByRole("button", { name: button, exact: true }).click();
  if ((await responded).status() === 303) return void (await loaded);
  await dialog.locator("button:disabled").waitFor({ state: "detached" });
  return dialog.getByRole("alert").innerText();
}
const change = async (...parameters) => assert.equal(await submit(...parameters), undefined);
const row = (text) => page.getByRole("row").filter({ hasText: text });

async function browse(from, fields = {}) {
  await page.getByLabel("Start").selectOption(from);
  for (const [name, value] of Object.entries(fields)) await page.locator(`.filters [name=${name}]`).fill(value);
  await follow("button", "Show");
}

const tests = {
  async "a wrong password is rejected"() {
    await logIn("admin", "wrong");
    await see("The login has failed");
  },
  async "the overview shows health, racks, charts and events"() {
    await logIn("admin", adminPassword);
    await see("Recent events");
    await eventually("", "The cluster is healthy");
    for (const text of ["rack-3", "controller", "Throughput", "Produce latency", "unfenced"]) await see(text);
  },
  async "a topic is created, after an error in the form"() {
    await follow("link", "Topics");
    await see("No topics");
    assert.match(await submit("Create topic", { name: "orders", partitions: "3", replicas: "9" }), /InvalidReplicationFactor/);
    await change("Create topic", { replicas: "3", settings: "retention.ms=86400000" });
    await see("No records here");
    assert.match(varve("topic describe orders"), /retention\.ms +1d \(86400000\)/);
  },
  async "pages show each record once, newest first and oldest first"() {
    const numbers = [...Array(130).keys()];
    varve(["produce", "orders", "-f", "%k %v\\n"], numbers.map((it) => `key-${it} value-${it}\n`).join(""));
    for (const [from, link, order] of [["newest", "Older", -1], ["oldest", "Newer", 1]]) {
      await open("/topics/orders");
      await browse(from);
      const [values, times] = [await column(5), await column(1)];
      assert.equal(values.length, 50);
      while (await page.getByRole("link", { name: link }).count()) {
        await follow("link", link);
        values.push(...(await column(5)));
        times.push(...(await column(1)));
      }
      assert.deepEqual(values.sort(), numbers.map((it) => `value-${it}`).sort());
      assert.deepEqual(times, times.toSorted((left, right) => order * left.localeCompare(right)));
    }
  },
  async "records start at an offset or a time"() {
    await browse("offset", { at: "7", partition: "1" });
    assert.deepEqual([(await column(2))[0], (await column(3))[0]], ["1", "7"]);
    await browse("time", { at: "-1h" });
    assert.equal((await column(3))[0], "0");
    await browse("time", { at: "+1h" });
    await see("No records here");
    await browse("time", { at: "yesterday" });
    await see("Write a time in UTC");
  },
  async "a record is produced, and found by its key, value or header"() {
    await open("/topics/orders");
    await change("Produce", { key: "ann", value: '{"total":12345678901234567890}', headers: "trace: 4711" });
    await see("The record was produced");
    for (const [search, field, count] of [["ann", "key", 1], ["ann", "value", 0], ["total", "value", 1], ["4711", "headers", 1], ["value-12", "all", 11]]) {
      await page.locator("[name=field]").selectOption(field);
      await browse("newest", { search });
      assert.equal((await column(5)).length, count, `${search} in ${field}`);
      await see("Searched 131 records, to the end");
    }
  },
  async "a record is shown as JSON, text and hex, and sent again"() {
    await open("/topics/orders?search=4711");
    await page.locator("tbody a").click();
    const value = page.getByRole("region", { name: "Value" });
    for (const [view, text] of [["JSON", '"total": 12345678901234567890'], ["Text", '{"total":1'], ["Hex", "7b 22 74 6f"]]) {
      await value.getByLabel(view).check();
      await see(text, value);
    }
    await change("Send again", {});
    await open("/topics/orders?search=4711");
    assert.deepEqual(await column(4), ["ann", "ann"]);
  },
  async "the records of a page, and the bytes of a value, are downloaded"() {
    const download = async (link) => {
      const [file] = await Promise.all([page.waitForEvent("download"), link.click()]);
      return [file.suggestedFilename(), fs.readFileSync(await file.path(), "utf8")];
    };
    await open("/topics/orders");
    const [name, text] = await download(page.getByRole("link", { name: "Download" }));
    const lines = text.trimEnd().split("\n");
    assert.deepEqual([name, lines.map((line) => JSON.parse(line).value)], ["orders.jsonl", await column(5)]);
    const printed = varve("consume orders --decode -o :end").split("\n");
    assert.deepEqual(lines.filter((line) => !printed.includes(line)), []);
    await page.locator("tbody a").first().click();
    const [, bytes] = await download(page.getByRole("region", { name: "Value" }).getByRole("link"));
    assert.equal(bytes, '{"total":12345678901234567890}');
  },
  async "new records appear live"() {
    await open("/topics/orders");
    await browse("live");
    for (const text of ["first-live", "second-live"]) {
      varve("produce orders", `${text}\n`);
      await see(text);
    }
    assert.equal(await page.getByText("first-live").count(), 1);
  },
  async "a script in a record or in the name of a group is only text"() {
    varve(["produce", "orders", "-k", HOSTILE, "-H", `${HOSTILE}:${HOSTILE}`], `${HOSTILE}\n${JSON.stringify({ [HOSTILE]: HOSTILE })}\n`);
    varve(["group", "seek", HOSTILE, "--to", "start", "--topics", "orders", "--allow-new-topics"]);
    await eventually("/groups", HOSTILE);
    await open("/topics/orders?from=live&search=onerror");
    const records = await page.locator("tbody a").evaluateAll((links) => links.map((it) => it.pathname.slice(3)));
    const name = `?name=${encodeURIComponent(HOSTILE)}`;
    for (const path of [...records, "/topics/orders", "/topics", "/groups", `/group${name}`, `/group/reset${name}`, `/group/why${name}`]) {
      assert.match((await open(path)).headers()["content-security-policy"], /default-src 'none'/);
      await see("<script>window.ran=1");
      assert.deepEqual([await page.evaluate("window.ran"), await page.locator("main img, main script").count()], [undefined, 0], path);
    }
  },
  async "a topic shows its replicas, and a setting is changed"() {
    await open("/topics/orders");
    await follow("link", "Partitions");
    assert.deepEqual([await page.getByText("leader", { exact: true }).count(), await page.getByText("in sync").count()], [3, 6]);
    await follow("link", "Settings");
    await change("Change", { value: "2097152" }, row("max.message.bytes").filter({ has: page.getByRole("cell", { name: "max.message.bytes", exact: true }) }));
    await eventually("/topics/orders/settings", "2 MiB");
  },
  async "a group shows its lag and its members"() {
    varve("group seek billing --to start --topics orders --allow-new-topics");
    const member = background("consume orders -g shipping -X client.id=packer");
    await eventually("/groups", "Stable");
    await follow("link", "shipping");
    await see("packer");
    member.kill();
    await open("/group?name=billing");
    await see("136 records");
    assert.equal(await page.locator("figure polyline").count(), 2);
    await follow("link", "Why is it behind?");
    await see("Why");
    await eventually("/group/why?name=billing", "the group has no members");
  },
  async "a heading sorts a table, and reverses it"() {
    await eventually("/groups", "136");
    await follow("link", "Lag");
    const lags = async () => (await column(5)).map(Number);
    assert.deepEqual([(await lags()).slice(0, 2), (await column(1))[2]], [[136, 136], "shipping"]);
    await follow("link", "Lag");
    assert.deepEqual([(await column(1))[0], await page.locator("[aria-sort=ascending]").innerText()], ["shipping", "Lag"]);
    await open("/group?name=billing");
    await follow("link", "Partition");
    await follow("link", "Partition");
    assert.deepEqual((await column(1)).slice(0, 3), ["orders/2", "orders/1", "orders/0"]);
  },
  async "a reset shows the old and the new offsets first"() {
    await open("/group?name=billing");
    await follow("link", "Reset offsets");
    await page.getByLabel("Move to").selectOption("offset");
    await page.locator("[name=at]").fill("10");
    await follow("button", "Preview");
    assert.deepEqual([await column(2), await column(3)], [["0", "0", "0"], ["10", "10", "10"]]);
    assert.match(varve("group describe billing -s"), /TOTAL-LAG +136/);
    await page.getByLabel("to confirm").fill("billing");
    await follow("button", "Commit these offsets");
    await see("106 records");
  },
  async "users, roles and ACLs are created"() {
    await follow("link", "Security");
    assert.match(await submit("Create user", { user: "admin", password: "a first password" }), /This user exists/);
    await change("Create user", { user: "ann" });
    await change("Set password", { password: "a long password", confirm: "ann" }, row("ann"));
    await change("Add member", { role: "readers", user: "ann" });
    await change("Create ACL", { principal: "Group:readers", name: "nothing" });
    assert.match(varve("security acl list"), /Group:readers/);
  },
  async "a user without rights sees nothing, and loses the session with the user"() {
    const admin = page;
    await logIn("ann", "a long password");
    await see("You may not describe the cluster");
    for (const [path, text] of [["/topics", "No topics"], ["/groups", "No groups"], ["/topics/orders", "Access denied"], ["/group?name=billing", "Access denied"], ["/security", "Access denied"]]) {
      await open(path);
      await see(text);
    }
    await open("/topics");
    assert.match(await submit("Create topic", { name: "mine" }), /AuthorizationFailed/);
    let ann = page;
    page = admin;
    await eventually("/security", "Create on Topic:mine");
    await change("Set password", { password: "another password", confirm: "ann" }, row("ann"));
    page = ann;
    await eventually("/topics", "Log in");
    await logIn("ann", "another password");
    await see("You may not describe the cluster");
    ann = page;
    page = admin;
    const card = (name) => page.getByRole("region", { name });
    await change("Delete", { confirm: "Group:readers" }, card("ACLs"));
    await change("Remove", { confirm: "ann" }, card("Roles").getByRole("row").filter({ hasText: "readers" }));
    await change("Delete", { confirm: "ann" }, card("Users").getByRole("row").filter({ hasText: "ann" }));
    await see("No ACLs");
    assert.equal((await ann.reload()).status(), 401);
  },
  async "a user above a quota is told so"() {
    const admin = page;
    await open("/security");
    await change("Create user", { user: "bob", password: "a long password" });
    for (const line of ["acl allow bob read topic:large", "quota set user=bob consumer_byte_rate=1KiB"]) varve(`security ${line}`);
    varve("topic create large -p 1");
    varve("produce large", `${"x".repeat(500000)}\n`);
    await logIn("bob", "a long password");
    await see("You may not describe the cluster");
    await eventually("/topics/large/records/0/0", "Quota exceeded");
    assert.equal((await page.reload()).status(), 429);
    page = admin;
    await open("/topics/large/settings");
    await change("Delete topic", { confirm: "large" });
  },
  async "the cluster shows its brokers, quotas and backups"() {
    await follow("link", "Cluster");
    assert.deepEqual([await column(3), await page.getByText("controller").count()], [["rack-1", "rack-2", "rack-3"], 1]);
    await follow("link", "Quotas");
    assert.deepEqual([await column(1), await column(3)], [["user=bob"], ["1 KiB/s"]]);
    const { backup } = JSON.parse(varve("cluster backup now --format json"));
    await follow("link", "Backups");
    assert.ok((await column(1)).includes(String(backup)));
  },
  async "a queue links to its dead letters"() {
    varve("topic create dlq.orders -c errors.deadletterqueue.group.enable=true");
    varve("group config packers share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq.orders");
    varve("consume orders -g packers --share -n 1");
    await eventually("/group?name=packers", "Waiting dead letters");
    await follow("link", "Dead letters");
    assert.equal(page.url(), `${settings.url}/topics/dlq.orders`);
    varve("topic delete dlq.orders --yes");
  },
  async "another site cannot submit a form"() {
    const site = `${settings.url.replace("127.0.0.1", "localhost")}/other`;
    await page.route(site, (route) => route.fulfill({ contentType: "text/html", body:
      `<form method=post action="${settings.url}/topics/orders/delete"><input name=confirm value=orders><button>Win</button></form>` }));
    await page.goto(site);
    assert.deepEqual(violations.splice(0), [site]);
    await follow("button", "Win");
    await see("Request rejected");
    assert.match(varve("topic list"), /orders/);
  },
  async "the keyboard, the dark theme and a narrow screen work"() {
    await open("/topics");
    await page.keyboard.press("/");
    await page.keyboard.type("no-such");
    await page.keyboard.press("Enter");
    await see("No topic matches");
    const colour = () => page.evaluate("getComputedStyle(document.body).backgroundColor");
    const light = await colour();
    await page.getByRole("button", { name: "Theme" }).press("Enter");
    await page.setViewportSize({ width: 360, height: 700 });
    for (const path of ["", "/topics", "/topics/orders", "/topics/orders/settings", "/groups", "/group?name=billing", "/brokers", "/moves", "/security"]) {
      await open(path);
      assert.deepEqual([await page.evaluate("document.documentElement.scrollWidth"), (await colour()) === light], [360, false], path);
    }
    await page.setViewportSize({ width: 1360, height: 860 });
  },
  async "the overview names a dead broker without a reload"() {
    await open("");
    varve(`dev kill 3 --persist ${settings.data}`);
    await see("broker 3 is down");
  },
  async "a dead broker is one event, which lists its partitions"() {
    await eventually("", "fenced, with changes of");
    const events = page.getByRole("region", { name: "Events" }).locator("tbody tr").filter({ hasText: "broker 3: " });
    assert.equal(await events.count(), 1, (await events.allInnerTexts()).join("\n"));
    await events.locator("summary").click();
    await see(/\/\d+: /, events);
  },
  async "a move to the dead broker stays in the list of moves"() {
    varve("topic create moved -p 1 -r 1");
    varve("cluster partitions move moved -p 0:3 --no-wait");
    await eventually("/moves", "moved/0");
    assert.equal(await row("moved/0").locator("td").nth(2).innerText(), "3");
    varve("topic delete moved --yes");
  },
  async "a topic is emptied and deleted, after its name was typed"() {
    await open("/topics/orders/settings");
    assert.match(await submit("Empty topic", { confirm: "order" }), /Nothing was changed/);
    await see("Topic orders loses");
    await change("Empty topic", { confirm: "orders" });
    await see("No records here");
    await follow("link", "Settings");
    await change("Delete topic", { confirm: "orders" });
    await see("No topics");
  },
  async "a user logs out"() {
    await follow("button", "Log out");
    assert.equal((await open("/topics")).status(), 401);
  },
};

async function screenshots() {
  for (const [topic, partitions] of [["orders", 6], ["payments", 3], ["page-views", 12], ["inventory", 3]]) varve(`topic create ${topic} -p ${partitions}`);
  const order = (id) => `customer-${id % 97} ${JSON.stringify({ id, status: ["paid", "packed", "shipped"][id % 3], total: (id * 37) % 900 + 0.99, items: [{ sku: `A-${id % 41}`, count: 1 + id % 4 }] })}\n`;
  varve("security user create billing");
  varve("security acl allow billing read topic:orders");
  varve("security acl allow billing read group:billing");
  varve("security quota set user=billing consumer_byte_rate=10MiB request_percentage=50");
  varve("topic create dlq.orders -c errors.deadletterqueue.group.enable=true");
  varve("group config packers errors.deadletterqueue.topic.name=dlq.orders");
  background("consume orders -g packers --share");
  background("bench produce page-views --rate 400 --duration 10m");
  background("consume page-views -g analytics");
  background("consume orders -g shipping");
  varve("group seek billing --to start --topics orders --allow-new-topics");
  for (let round = 0; round < 22; round++) {
    varve(["produce", "orders", "-H", "source:shop", "-f", "%k %v\\n"], [...Array(40).keys()].map((it) => order(40 * round + it)).join(""));
    if (round % 7 === 2) background(`bench produce payments --rate ${200 + 20 * round} --duration 20s`);
    if (round % 7 === 5) varve("cluster backup now");
    await sleep(5000);
  }
  await logIn("admin", adminPassword);
  await see("Recent events");
  const pages = { overview: "", topics: "/topics", records: "/topics/orders", record: "/topics/orders/records/0/3", partitions: "/topics/orders/partitions",
    settings: "/topics/orders/settings", groups: "/groups", group: "/group?name=billing", queue: "/group?name=packers", why: "/group/why?name=billing",
    reset: "/group/reset?name=billing&topic=orders&to=end", security: "/security", history: "/history",
    brokers: "/brokers", moves: "/moves", backups: "/backups", quotas: "/quotas", transactions: "/transactions" };
  for (const [suffix, colorScheme, width] of [["", "light", 1360], ["-dark", "dark", 1360], ["-narrow", "light", 390]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 860 });
    for (const [name, path] of Object.entries(pages)) {
      assert.equal((await open(path)).status(), 200, path);
      await page.screenshot({ path: `${settings.screenshots}/${name}${suffix}.png` });
    }
  }
}

(async () => {
  browser = await chromium.launch({ executablePath: settings.chromium, args: settings.args });
  for (const [name, test] of Object.entries(settings.screenshots ? { screenshots } : tests)) {
    const error = await test().then(() => assert.deepEqual(violations.splice(0), [])).catch((it) => it);
    if (name.includes(settings.only)) console.log(JSON.stringify([name, error ? "fail" : "pass", error?.stack.slice(0, 900) ?? ""]));
  }
  children.forEach((child) => child.kill());
  await browser.close();
})();
