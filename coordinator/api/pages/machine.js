// The facts about a server's machine, as a card for the server's page.

import { card, facts, link } from "./components.js";
import { h } from "./dom.js";
import { table } from "./table.js";
import { age, count, size } from "./words.js";

const FRESH_S = 15;

const free = (disk) => `${size(disk.free_bytes)} of ${size(disk.size_bytes)} free on ${disk.mount}${disk.free_inodes_percent < 10 ? `, and ${disk.free_inodes_percent}% of the inodes` : ""}`;

function clock({ clock_offset_s: offset, clock_error_s: error }) {
  if (Math.abs(offset) <= Math.max(error, 0.1)) return "Agrees with the coordinator";
  return `${Math.abs(offset) < 60 ? `${Math.abs(offset).toFixed(1)} s` : age(Math.abs(offset))} ${offset > 0 ? "ahead of" : "behind"} the coordinator`;
}

export function machineCard(machine) {
  if (!machine) return null;
  const programs = Object.entries(machine.programs).map(([role, use]) => [link("role", role), `${use.cpu_s.toFixed(1)} s`, size(use.memory_bytes)]);
  return card(machine.age_s < FRESH_S ? "Machine" : `Machine, as measured ${age(machine.age_s)} ago`,
    facts([
      ["Operating system", machine.os], ["Kernel", machine.kernel], ["Uptime", age(machine.uptime_s)],
      ["Load", `${machine.load.map((load) => load.toFixed(2)).join(" ")} on ${count(machine.cpus, "CPU")}`],
      ["Memory", `${size(machine.memory_available_bytes)} of ${size(machine.memory_bytes)} available`],
      ["Disks", machine.disks.map((disk) => h("div", {}, free(disk), disk.state && ` (${disk.state.replace("read_only", "read-only").replaceAll("_", " ")})`))], ["Clock", clock(machine)],
    ]),
    programs.length > 0 && table("Programs", ["Program", "CPU time", "Memory"], programs));
}
