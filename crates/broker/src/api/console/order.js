// The order form.

import { call, pathOf } from "./api.js";
import { choice, field, form, h, heading, input } from "./dom.js";
import { parameterFields } from "./fields.js";

/** The names of clusters and credentials. */
export const NAME = { required: "", maxlength: "63", pattern: "[a-z0-9]([a-z0-9\\-]*[a-z0-9])?" };
export const NAME_HINT = "Lower-case letters, digits and hyphens";

/**
 * @param {import("./types").Membership} account
 * @returns {Promise<import("./types").Page>}
 */
export async function orderPage(account) {
  /** @type {import("./types").Plans} */
  const { plans, kubernetes, sizes } = await call("GET", "/plans");
  const name = input({ name: "name", ...NAME });
  const settings = h("div", { class: "stack" });
  const choices = plans.map((plan, index) => {
    const radio = h("input", { type: "radio", name: "plan", value: plan.name });
    const fields = parameterFields(plan.create_schema, { sizes });
    radio.addEventListener("change", () => settings.replaceChildren(...fields.nodes));
    radio.checked = index === 0;
    if (index === 0) settings.append(...fields.nodes);
    const node = choice(radio, plan.name, plan.description);
    return { radio, fields, node };
  });
  const submit = async () => {
    const chosen = choices.find((it) => it.radio.checked);
    const order = { plan: chosen?.radio.value, parameters: chosen?.fields.changes() };
    await call("PUT", pathOf("accounts", account.name, "clusters", name.value), order);
    location.hash = pathOf(account.name, "clusters", name.value);
  };
  const body = [field("Name", name, NAME_HINT), h("fieldset", {}, h("legend", {}, "Plan"), ...choices.map((it) => it.node)), settings];
  const cancel = h("a", { class: "button", href: `#${pathOf(account.name)}` }, "Cancel");
  const title = h("div", {}, heading("Create a cluster"), h("p", { class: "muted" }, `Account ${account.name} · Kubernetes ${kubernetes}`));
  return { title: "Create a cluster", content: [title, h("div", { class: "panel padded medium" }, form({ body, action: "Create cluster", submit }, cancel))] };
}
