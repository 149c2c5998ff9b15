"""The released names that were changed within their module or class. `renamed` keeps them usable.

Each key is the current name of a module. Its value lists `old=new` for a name of the module, and `Class.old=new` for a
method or an attribute, with the current name of the class. Every process loads this table, so a module's entries are
one string, which takes less memory than a mapping.
"""

BY_MODULE: dict[str, str] = {
    "coordinator.api.etcd.budgets": "Budget=PortMemoryBudget Claim=MessageReservation Share=ConnectionShare",
    "coordinator.api.etcd.client_certificates": (
        "ClientCertificateChecker.claimed_token=unverified_token_id "
        "ClientCertificates=ClientCertificateChecker identified=identify_owner"
    ),
    "coordinator.api.etcd.client_hello": "protocols=alpn_protocols record_bytes=first_record_size",
    "coordinator.api.etcd.forms": "allowed=check_permissions check=validate_transaction plain=can_store_execute writes=has_writes",
    "coordinator.api.etcd.forwarded_writes": "Leader=UpstreamCoordinator Remainders=UnsentResponseParts carry_out=execute_write",
    "coordinator.api.etcd.health": "methods=health_service_methods",
    "coordinator.api.etcd.http2": "Events=StreamCallbacks frame=encode_frame",
    "coordinator.api.etcd.http2_headers": "Block=HeaderBlock",
    "coordinator.api.etcd.http2_server": (
        "Exchange.admit=admit_long_lived_call Exchange.hold=reserve_request_bytes "
        "Exchange.release_request=release_request_bytes Exchange.room=reserve_response "
        "Exchange.scanning=scan_slot Server.guests=client_connections"
    ),
    "coordinator.api.etcd.http_calls": "Call.room=reserve_response",
    "coordinator.api.etcd.json_gateway": "grpc_only=reject_non_grpc_request",
    "coordinator.api.etcd.json_messages": (
        "Requests=RequestParser TOLD_CHARACTERS=ERROR_CHARACTERS message=to_message "
        "read=parse_request_body written=encode"
    ),
    "coordinator.api.etcd.leases": "listed=list_leases",
    "coordinator.api.etcd.ranges": "bounded=check_response_size check=validate_range_request pair=to_key_value ranged=build_response",
    "coordinator.api.etcd.refusals": "reason=cancel_reason refused=etcd_error unsupported=unsupported_error",
    "coordinator.api.etcd.replica_port": "Surroundings=RelayCallbacks",
    "coordinator.api.etcd.replica_reads": "Reads=ReplicaReader ReplicaReader.covering=snapshot_for",
    "coordinator.api.etcd.responders": "Responder.room=reserve_response Responder.scanning=scan_slot",
    "coordinator.api.etcd.service": (
        "Row=MethodSpec Service.behaviour=handler_for header=build_header number=numeric_id "
        "unlimited=skip_reservation"
    ),
    "coordinator.api.etcd.snapshot": "Snapshot.look=read_tracked",
    "coordinator.api.etcd.spans": (
        "Span.of=select Span.within=common_prefix empty=is_empty shown=to_client_key "
        "span=from_request_range stored=to_store_key"
    ),
    "coordinator.api.etcd.steps": "Answered=StepResult Step=TranslatedOperation header=operation_header made=from_operation",
    "coordinator.api.etcd.transactions": "Taken=SelectedBranch done=execute single=execute_single",
    "coordinator.api.etcd.watches": "encoded=encode_event kind=excluding_filter parts=split_events",
    "coordinator.api.http.answer_cache": (
        "Answer=CachedResponse Kept=ResponseCache Own=LocalConfig ResponseCache.keep=put "
        "ResponseCache.recall=get ResponseCache.refused=invalidate_caller no_own=no_local_config "
        "question=request_key"
    ),
    "coordinator.api.http.connections": (
        "ClientConnections.at_work=mark_busy ClientConnections.begun=mark_request_seen "
        "ClientConnections.enter=try_add GUESTS=CLIENT_CONNECTIONS Guest=ClientConnection "
        "Guests=ClientConnections"
    ),
    "coordinator.api.http.event_stream": (
        "EventBuffer.after=events_after EventBuffer.begin=reset EventStreamHub.doubt=recheck_tokens "
        "EventStreamHub.doubts=recheck_count Hub=EventStreamHub Ring=EventBuffer encoded=encode_event"
    ),
    "coordinator.api.http.forwarding": (
        "Asking=RequestMetadata Forwarder.known=verify_token SaidNoError=CoordinatorError Upward=Forwarder"
    ),
    "coordinator.api.http.pages": "Pages=WebUiFiles WebUiFiles.answer=respond wanted=accepts_html",
    "coordinator.api.http.prometheus": "MetricsEndpoint.answer=respond Page=MetricsEndpoint",
    "coordinator.api.http.request_log": (
        "Library=AiohttpLogger Observed=RequestRecorder RequestRecorder.answered=record_response "
        "RequestRecorder.broke=record_exception"
    ),
    "coordinator.api.http.server": "Also=ExtraListener also=add_listener",
    "coordinator.api.http.session": "Sessions.link=create_login_link Sessions.shown=get_session",
    "coordinator.api.requests.bodies": (
        "BodyMemoryBudget.held=reserve Budget=BodyMemoryBudget SlowError=BodyTimeoutError "
        "UNDER_WAY_BYTES=IN_FLIGHT_BYTES announced=declared_size"
    ),
    "coordinator.api.requests.parameters": (
        "Given=RequestParts SyntaxFormError=MalformedBodyError check_query=check_query_encoding "
        "decoded=decode_body known_query=validated_query moment=timestamp word=choice"
    ),
    "coordinator.api.requests.selectors": "in_query=merge_repeated",
    "coordinator.api.responses.headers": "Meaning=ResponseHead meaning=response_head",
    "coordinator.api.responses.problems": "answered=from_response",
    "coordinator.api.responses.statuses": "Row=ErrorStatus row=for_code",
    "coordinator.apitypes.digests": "exported=serialize_domain_export",
    "coordinator.apitypes.forecast_text": "after=append_forecast early=format_early_start",
    "coordinator.apitypes.listed_steps": "listed=to_api_steps",
    "coordinator.apitypes.unsupported": "recognise=parse_error_detail",
    "coordinator.artifacts.admission": "Queue.count=record_sent Slots=ConcurrencyTuner",
    "coordinator.artifacts.archives": "read=unpack read_stream=unpack_stream",
    "coordinator.artifacts.byte_code": "with_hashes=convert_to_hash_based",
    "coordinator.artifacts.decompression": "opened=open_decompressed",
    "coordinator.artifacts.manifest": "of=from_entries quoted=quote_path",
    "coordinator.artifacts.messages": "Keep=StoreRequest Kept=Stored Want=ArtifactRequest",
    "coordinator.artifacts.pack": "check=verify_checksum identity=read_pack_id",
    "coordinator.artifacts.release": "in_archive=load_from_archive in_folder=load_from_folder own_folder=running_folder",
    "coordinator.artifacts.retention": "Ran=RoleHistory bases=patch_base_candidates family=unversioned_name remember=update_history",
    "coordinator.artifacts.sources": "special_file=special_file_error",
    "coordinator.artifacts.store": (
        "Held=StoredArtifact Store.condemn=mark_damaged Store.held=list_artifacts "
        "unprotect=make_folders_writable"
    ),
    "coordinator.artifacts.transfer": "Window=CongestionWindow",
    "coordinator.artifacts.worker": "perform=run_in_process translated=translate_os_error",
    "coordinator.cli.commands.admin": "done=print_change_result role_at=format_role",
    "coordinator.cli.commands.configuration.change": "Change=ChangeSubmitter ChangeSubmitter.carry_out=execute",
    "coordinator.cli.commands.configuration.defaults": "offline=compile_target_system traced=compile_traced",
    "coordinator.cli.commands.configuration.documents": "Verdict=ValidationOutput",
    "coordinator.cli.commands.configuration.history_diff": "say=print_history",
    "coordinator.cli.commands.configuration.in_steps": (
        "check=refuse_risky_migration fields=migration_request_fields is_refusal=may_be_rule_refusal "
        "question=confirmation_prompt"
    ),
    "coordinator.cli.commands.configuration.plan": "judged=send_document requested=request_plan whole=full_plan_command",
    "coordinator.cli.commands.configuration.prepared": "LOOK_S=POLL_S TOLD=MAX_LISTED chosen=check_options number=revision_number whole=combined_json",
    "coordinator.cli.commands.configuration.review": (
        "ChangeOptions.removing=removal_limit Choice=ChangeOptions agrees=confirm_plan "
        "confirmed=confirm_action must_be_able_to_ask=require_terminal_or_yes planned_by=fetch_plan "
        "planned_rollback=fetch_rollback_plan"
    ),
    "coordinator.cli.commands.configuration.rollout_options": (
        "as_typed=to_command_line fields=pop_request_fields keeps_alone=has_only_keep "
        "of_request=extract_from_request to_save=for_plan_file with_saved=merge_saved_options"
    ),
    "coordinator.cli.commands.enroll": "Enrolled=Enrollment",
    "coordinator.cli.commands.events": "events_of=parse_events",
    "coordinator.cli.commands.keys.kv_copy": "Pair=ImportEntry",
    "coordinator.cli.commands.keys.kv_lock": "Lease.renewed=renewed_at Ran=CommandResult",
    "coordinator.cli.commands.keys.kv_outbox": "note_ages=warn_of_offline_reporters",
    "coordinator.cli.commands.keys.kv_programs": (
        "Runner=ProgramRequiredCommand ending_by_signals=exit_on_signals passing_signals=forward_signals "
        "run_for=run_command_for_event"
    ),
    "coordinator.cli.commands.keys.kv_published": (
        "check=require_published events=watch_local_events local=local_options "
        "local_write=local_write_options page=read_local_page reject_revision=reject_rev_with_local "
        "wait=wait_options"
    ),
    "coordinator.cli.commands.keys.kv_requests": "changes=watch_changes",
    "coordinator.cli.commands.keys.user_command": "started=start",
    "coordinator.cli.commands.lists": "counted=format_counts",
    "coordinator.cli.commands.logs": "moment=format_time",
    "coordinator.cli.commands.past_events": "say=print_events transition=format_transition",
    "coordinator.cli.commands.program_files": "again=renewal_request request=signing_request system=load_context",
    "coordinator.cli.commands.remote.copy": "Copy=ResumableDownload",
    "coordinator.cli.commands.remote.inputs": "Pump=StreamedInput Shared=SharedInput",
    "coordinator.cli.commands.remote.port_forward": "LOOK_S=POLL_S",
    "coordinator.cli.commands.remote.progress": "Progress.check_patience=check_timeout failure=unresumable_session_error",
    "coordinator.cli.commands.remote.results": "Lines=LinePrinter Result.causes=detail_notes Result.truncation=truncation_notice",
    "coordinator.cli.commands.remote.sessions": "Sessions.kept_alive=keep_alive Sessions.sibling=copy_for_thread",
    "coordinator.cli.commands.remote.terminal": "LOOK_S=POLL_S attached=forward_stdin",
    "coordinator.cli.commands.restart": "Rolling=RollingRestart",
    "coordinator.cli.commands.status": "of_rollout=print_rollout",
    "coordinator.cli.commands.switchover": "LOOK_S=POLL_S",
    "coordinator.cli.commands.upgrade": "view=fetch_upgrade_view",
    "coordinator.cli.completion": "accounts=complete_accounts known_contexts=complete_contexts",
    "coordinator.cli.empty_list": "explain=report_unknown_names explain_type=report_unused_role_type",
    "coordinator.cli.exits": "of_steps=of_staged_state of_sync=of_server_state",
    "coordinator.cli.fleet": (
        "Offline=SkippedRoles SkippedRoles.reachable=filter_reachable copies=find_generated_roles "
        "names_several=has_several_values nothing_selected=no_match_error pages=fetch_all_pages "
        "selectors=selector_options targets=select_roles unknown_names=unknown_name_errors "
        "with_copies=select_with_short_names"
    ),
    "coordinator.cli.line_breaks": "fitted=wrap",
    "coordinator.cli.main": "Listed=CommandHelpEntry contributed=load_plugin",
    "coordinator.cli.migration_wait": "Waited=WaitResult",
    "coordinator.cli.options": (
        "Place=Endpoint about_server=call_with_server entries=split_entries selector=selector_option "
        "system_or_server=connection_and_on_options together=combine"
    ),
    "coordinator.cli.output.condition_text": "of=from_view ready=ready_count words=format_line",
    "coordinator.cli.output.machine_text": "described=describe",
    "coordinator.cli.output.plan_text": "offer_instead=suggest_isolated_change say=print_plan tell=print_to_stderr",
    "coordinator.cli.output.printing": (
        "moment=format_time output=output_option painted=colour_column say_structured=print_structured "
        "short=short_digest since=format_since size=format_size structured=format_structured"
    ),
    "coordinator.cli.output.role_text": "described=describe ending=format_exit",
    "coordinator.cli.output.rollouts": (
        "absentee=format_offline blocker=format_blocker closing=closing_line glance=short_progress "
        "numbers=format_counts ways_on=next_steps_hint"
    ),
    "coordinator.cli.output.stages": "following=next_steps_hint",
    "coordinator.cli.output.status_summary": "away=is_site_offline overall=overall_state remarks=notes unnamed=omitted_servers_line",
    "coordinator.cli.password_prompt": (
        "chosen=read_new_password present=read_current_password proven=try_variants typed_twice=prompt_twice"
    ),
    "coordinator.cli.plan_file": "Saved=SavedPlan SavedPlan.planned=to_plan check=check_applicable saved=from_plan",
    "coordinator.cli.polling": "retrying=retry_line",
    "coordinator.cli.rollout_wait": "Waited=WaitResult",
    "coordinator.cli.session": "uncoloured=strip_colours",
    "coordinator.cli.short_help": "option=help_all_option shows_all=is_full_help_requested",
    "coordinator.cli.sources": "Named=DocumentRef named=from_arguments",
    "coordinator.cli.sso_login": "origin=redirect_origin",
    "coordinator.cli.streams": "close_output=redirect_stdout_to_null mend=repair",
    "coordinator.cli.text_editor": "EditedFiles.changed=has_changes REMARK=COMMENT_PREFIX Texts=EditedFiles",
    "coordinator.cli.until": "fields=to_request_fields",
    "coordinator.cli.usage_errors": "explained=explain plain=restyle",
    "coordinator.cli.usage_hints": (
        "argument=for_unexpected_argument choice=for_invalid_choice in_directory=add_dir_option "
        "option=for_unknown_option"
    ),
    "coordinator.client.https": "address=parse_address shows=find_verified_server",
    "coordinator.client.key_requests": (
        "ahead=read_queue_blocking await_turn=wait_for_turn_blocking coded=to_base64 "
        "delivery=wait_for_delivery_blocking poll=poll_changes_blocking queue_of=lock_queue_prefix "
        "text_of=json_safe_text"
    ),
    "coordinator.client.local_socket": "checked=check_response read=read_published_keys unreachable=unreachable_error",
    "coordinator.client.migration_text": "since=format_since waited=format_waiting",
    "coordinator.client.retry": "Patience=RetryBudget RetryBudget.again=wait_for_retry RetryBudget.duration=duration_suffix",
    "coordinator.client.selection": "system=select_context",
    "coordinator.client.waiting": "Addresses=AddressCallbacks Migration=MigrationWatcher is_scheduled=is_scheduled_everywhere",
    "coordinator.config.active_references": (
        "Holder=ActiveInstance followed=referenced_sets following=resolve "
        "hidden_changes=changes_after_failover instances=standby_instances subjects=referenced_identities"
    ),
    "coordinator.config.addresses": "kept=preserve_spelling",
    "coordinator.config.admin_access": (
        "AdminEndpoint.place=address_and_port Lost=Lockout Way=AdminEndpoint linked=prefer_connected "
        "lost=find_lockout places=listen_addresses serves_every_site=is_system_wide_role ways=endpoints"
    ),
    "coordinator.config.artifact_references": "abbreviated=abbreviate check=validate_parameter of=from_params pinned=pin_digests",
    "coordinator.config.changes.as_written": "difference=without_internal_labels",
    "coordinator.config.changes.change_summary": "Summary.of=for_server",
    "coordinator.config.changes.data_sets": (
        "obstacles=data_loss_obstacles risk_on=describe_data_risk_on unguarded=no_longer_stateful_warnings"
    ),
    "coordinator.config.changes.diff": (
        "Action=RoleAction ItemChange=SiteOrServerChange Spot=Placement Spots=Placements "
        "applied=apply_difference between=compare_expanded changed=changed_values running=running_roles"
    ),
    "coordinator.config.changes.excerpt": (
        "Told=Rendered difference=render_difference of_difference=encode_difference_json "
        "of_plan=encode_plan_json"
    ),
    "coordinator.config.changes.exec_warnings": "warnings=coordinator_exec_warnings",
    "coordinator.config.changes.group_summary": "Value=DisplayedValueChange",
    "coordinator.config.changes.groups": (
        "Group.sites=site_count essence=grouping_key general_path=site_independent_path "
        "of_items=group_item_changes spot=placement_of"
    ),
    "coordinator.config.changes.line_diff": "regions=changed_regions",
    "coordinator.config.changes.removal_guard": "removals=count_removals",
    "coordinator.config.changes.renames": "merged=merge_renames",
    "coordinator.config.changes.rendering": (
        "difference_page=render_diff_with_omissions plan_page=render_plan_with_omissions "
        "render_pointed=render_finding_with_line"
    ),
    "coordinator.config.changes.text_changes": (
        "Shared=SharedTextChange SharedTextChange.told=compute_diff difference=differing_lines "
        "found=find_all inline=format_inline is_text=needs_line_diff"
    ),
    "coordinator.config.changes.text_merge": "merged=merge",
    "coordinator.config.changes.text_rendering": "Room=LineBudget block=format_diff_block visible=escape_invisible",
    "coordinator.config.changes.transition": "AbsentServer.told=description Live=DocumentInUse Warned=RuleWarning of_adoption=plan_adoption",
    "coordinator.config.changes.undone": (
        "Change.narrowed=narrow Found=UndonePaths holding=paths_reset_to_older places=find_undone_paths "
        "told=format_path touches=change_touches_paths"
    ),
    "coordinator.config.compiler.core_roles": (
        "CoreRoleCompleter.has_programs=has_non_core_roles CoreRoleCompleter.is_written=is_declared "
        "CoreRoles=CoreRoleCompleter"
    ),
    "coordinator.config.compiler.defaults": "completed=apply with_stand_in_address=with_placeholder_address",
    "coordinator.config.compiler.file_templates": "rendered=render_file",
    "coordinator.config.compiler.flatten": "compiled=compile_source",
    "coordinator.config.compiler.late_values": (
        "File=RenderedFileInfo for_json=mark_secrets_for_json found=find_unresolved_placeholders "
        "is_port=is_port_placeholder lowered=to_lower rejection=placeholder_error "
        "require_known=warn_if_placeholder require_no_secret=warn_if_secret url_encoded=url_encode "
        "with_place=fill_placement"
    ),
    "coordinator.config.compiler.layout": (
        "Blueprint=ResolvedSiteTemplate Definition=RoleDefinition Layout.dissolve=break_cycles "
        "named=format_name of=build"
    ),
    "coordinator.config.compiler.origins": (
        "Origins.dissolve=clear Origins.of=source_path Origins.of_role=role_value_path "
        "Origins.of_server=server_value_path"
    ),
    "coordinator.config.compiler.parameters": (
        "Leaf=PerRoleValue PlaceholderScanner.leaves=per_role_values "
        "PlaceholderScanner.varies=has_placeholders Scanner=PlaceholderScanner assigned=with_value "
        "contains=matching_depth fillers=fillable_values layered=overlay"
    ),
    "coordinator.config.compiler.placeholders": "Filler=FillingComponent Slot=Placeholder known=known_names",
    "coordinator.config.compiler.running": (
        "Running=RunningSystem RunningSystemLookup.known=untracked_document "
        "RunningSystemLookup.note_dependence=mark_consulted System=RunningSystemLookup"
    ),
    "coordinator.config.compiler.sandbox": (
        "ExceededError=LimitExceededError Meter=StepCounter compiled=compile_template "
        "doubtful_comments=suspicious_comment_lines rendered=render words=referenced_names"
    ),
    "coordinator.config.compiler.site_memo": "Memo.forget=clear Memo.reusable=reusable_results Work=SiteResult",
    "coordinator.config.compiler.source": "has_key=schema_allows_key",
    "coordinator.config.compiler.template_dialect": "Checking=CheckInserter through=apply_filter",
    "coordinator.config.compiler.template_filters": "compared=check_comparison method=check_method operands=check_operands tested=check_condition",
    "coordinator.config.compiler.template_spacing": "adjusted=trim_tag_whitespace",
    "coordinator.config.compiler.template_values": (
        "Spelled=SpelledNumber Value=TemplateObject boolean=bool_filter converted=to_text "
        "literal=number_literal of_variable=variable_for_template printed=to_output rounded=round_half_up "
        "spelled=with_spelling"
    ),
    "coordinator.config.compiler.template_warnings": "Doubt=TemplateWarning follows_0_3=uses_0_3_rules",
    "coordinator.config.compiler.type_names": "resolved=resolve",
    "coordinator.config.compiler.upgrade": "printable=make_round_trippable upgraded=to_source",
    "coordinator.config.compiler.values": (
        "Account=SiteUsage Context=PlaceholderFiller PlaceholderFiller.full_names=expand_short_names "
        "Shared=SharedState SharedState.consult=record_site_dependency subject_of=error_subject_of "
        "too_large=too_large_error"
    ),
    "coordinator.config.document_index": "Section.mentioning=containing Section.named=by_names Section.tagged=with_tags",
    "coordinator.config.document_keys": "newer=keys_newer_than_protocol",
    "coordinator.config.document_pair": (
        "Entry=RequestOrigin Pair=ChangeRuleInput Through=EntryRole master_moved=has_master_moved "
        "moved=moved_roles replaced_in_place=is_replaced_in_place stateful=is_stateful "
        "stood_by=moves_to_standby"
    ),
    "coordinator.config.equivalence": "kept=preserve_notation",
    "coordinator.config.excerpts": "of_sites=excerpt_for_sites of_worker=excerpt_for_worker sites_of=site_of_server",
    "coordinator.config.exec_policy": (
        "Consent=SiteExecPermissions Need=SessionNeeds SiteExecPermissions.denial=denial_reason "
        "consent=site_permissions"
    ),
    "coordinator.config.expansion": (
        "listens=listen_addresses merged=merge_params replaced=replace_aliases value_of=resolve_reference "
        "with_unresolved_references=unresolved_programs"
    ),
    "coordinator.config.findings": (
        "Findings.near=suggest Findings.without_hint=remove_hints_at Pointed=WordFinding "
        "SharedPath=InheritedTemplatePath dotted=format_path invalid=has_errors near=suggest"
    ),
    "coordinator.config.identities": "carried_over=carry_over_identities respellings=renamed_variants",
    "coordinator.config.job_parameters": "check=validate_declarations",
    "coordinator.config.leases": "of_group=group_lease_duration",
    "coordinator.config.migration.admin_endpoints": "Ways=AdminEndpoints fact=reached_fact_key is_waited_for=waits_for_clients place=entry_address",
    "coordinator.config.migration.edits": (
        "emptied=unplace_keeping_roles free_name=unused_role_name placed=place_server role_at=place_role "
        "unplaced=unplace_server"
    ),
    "coordinator.config.migration.free_ports": "fact=listen_error_fact_key gates=busy_port_preconditions needed=needed_ports",
    "coordinator.config.migration.kinds": (
        "Action=NonDocumentStep Gate=Precondition Observed=ObservedState ObservedState.about=restrict_to "
        "ObservedState.holders=outdated_servers Precondition.is_open=is_met Turn=PlanInput "
        "running=all_ready_preconditions settled=all_settled_preconditions"
    ),
    "coordinator.config.migration.merge": (
        "DisagreementError=MergeConflictError MergeConflictError.places=paths Merged=MergeResult "
        "merged=merge_with_conflicts"
    ),
    "coordinator.config.migration.mic": "places=member_addresses told=format_members",
    "coordinator.config.migration.offline": "refused=update_refusals way=plan_migration",
    "coordinator.config.migration.outdated": "contexts=context_update_commands join_address=replacement_join_address",
    "coordinator.config.migration.reduction": (
        "OmittedParts.reduced=reduce OmittedParts.restored=restore Reduction=OmittedParts "
        "of=find_omittable_parts"
    ),
    "coordinator.config.migration.rendering": "back=undo_text difference=render_step_changes page=render_migration waits=precondition_texts",
    "coordinator.config.migration.stateful": "fact=state_key failure=handover_failure_key reason=handover_wait_reason_key",
    "coordinator.config.migration.steps": "Way=MigrationPlan standing=permanent_obstacles way=plan_migration",
    "coordinator.config.model": (
        "derived=cached_on_argument described=describe differing=changed_names normalised=normalise "
        "replaced=replaced_names"
    ),
    "coordinator.config.networks": (
        "across=private_servers_for_change dialling=possible_client_servers "
        "shadowing=sites_with_address_overlap"
    ),
    "coordinator.config.notation": "a_list=flow_list flow=flow_item items=split_items shown=format_value stream=join_yaml_files",
    "coordinator.config.old_addresses": "Left=StaleAddress left=find_stale",
    "coordinator.config.public_addresses": "Public=PublicAddress of=of_server",
    "coordinator.config.published_keys": (
        "Matcher.of=matching_prefixes absolute=absolute_key common=intersection of_site=prefixes_for_site "
        "outermost=drop_nested_prefixes"
    ),
    "coordinator.config.reading.document": "Traced=TracedReading TracedReading.place=position traced=read_traced",
    "coordinator.config.reading.document_stream": (
        "Lost=RejectedPaths RejectedPaths.places=paths Text.again=fresh_copy Text.take=copy_findings "
        "Text.wrong=report_error texts=split_documents"
    ),
    "coordinator.config.reading.empty_parts": "filled=fill_empty_keys",
    "coordinator.config.reading.explanation": "of_role=explain_role",
    "coordinator.config.reading.json_text": "marked=parse_with_marks",
    "coordinator.config.reading.merge": (
        "ParsedPart.place=position ParsedPart.word=word_position ParsedPart.written=spelling "
        "Part=ParsedPart joined=join"
    ),
    "coordinator.config.reading.positions": "Mark=PositionNode Place=Position following=next_position",
    "coordinator.config.reading.repair": "Mended=RepairResult fitted=convert",
    "coordinator.config.reading.scalars": "ScalarError=NumberRangeError floating=parse_float integer=parse_int",
    "coordinator.config.reading.syntax_errors": "Told=ParseError explained=explain",
    "coordinator.config.receivers": "of=of_document url_fault=invalid_url_reason",
    "coordinator.config.references": (
        "filled=fill found=in_text in_body=may_be_in_body is_text=is_likely_literal "
        "job_type=builtin_job_type_name of=in_params texts=referencing_strings"
    ),
    "coordinator.config.release_labels": "of=of_document",
    "coordinator.config.replica_sets": (
        "Layout=ReplicaDistribution at_other_sites=count_at_other_sites changing=changing_roles "
        "is_rearranged=is_placement_changing postpones_s=max_postponement_s postponing=postponing_roles "
        "to_keep=min_available turns=restart_order"
    ),
    "coordinator.config.rollout_settings": "of=of_document portable=for_older_servers zone_named=find_zone",
    "coordinator.config.rules.following_jobs": "placed_with_instances=check_placement",
    "coordinator.config.rules.key_prefixes": "distinct=check_no_overlap",
    "coordinator.config.rules.naming": (
        "bounds=check_limits ids=check_ids master_domain=check_master_domain names_of_things=check_names "
        "schema=check_schema structure=check_structure unused=warn_unused"
    ),
    "coordinator.config.rules.parameters": (
        "aliases=check_aliases nested_references=warn_nested_references nothing=warn_nulls "
        "overrides=check_overrides params=check_params token_ids=check_no_token_secrets types=check_types"
    ),
    "coordinator.config.rules.placement": (
        "addresses=check_addresses dcs=check_dcs domains=check_domains ics=check_ics "
        "interfaces=check_interfaces mics=check_mics one_master=check_one_master orders=check_orders "
        "requirements=check_requirements"
    ),
    "coordinator.config.rules.private_sites": "reachable=check_reachable",
    "coordinator.config.rules.role_references": "resolve=warn_unresolved",
    "coordinator.config.rules.rollouts": "settings=check_settings time_zones=check_time_zones",
    "coordinator.config.rules.rule_input": (
        "enabled=enabled_roles located=locate of=build of_changed_servers=narrow_to_changed_servers "
        "of_type=count_of_type written_at=source_path_of"
    ),
    "coordinator.config.rules.server_addresses": "automatic=check_automatic public=check_public",
    "coordinator.config.rules.site_bandwidth": "valid=check",
    "coordinator.config.rules.site_heartbeats": "valid=check",
    "coordinator.config.rules.standbys": "second_servers=check_standby_servers",
    "coordinator.config.rules.start_order": "possible=check",
    "coordinator.config.rules.versions": (
        "Installed=InstalledVersions Use=FeatureUse Users.depend_on=needs_support_from "
        "Users.of=from_roles components=outdated_components lacking=outdated_servers "
        "listed=format_servers upgrade_step=upgrade_advice uses=newer_feature_uses"
    ),
    "coordinator.config.second_schema": "features=paths_requiring_schema_2",
    "coordinator.config.secret_references": (
        "abbreviated=abbreviate are_taken=uses_secrets newest=newest_versions pinned=pin_versions "
        "users=references_with_roles"
    ),
    "coordinator.config.shape": "steps=parse_path",
    "coordinator.config.shape_hints": (
        "a_map=map_hint braces=misparsed_placeholder missing_key=missing_key_hint same_key=equivalent_key "
        "unknown_key=unknown_key_hint"
    ),
    "coordinator.config.site_heartbeat": "with_standbys=sites_with_standbys",
    "coordinator.config.standby": (
        "Contest=StandbyGroup StandbyGroup.grouped=is_role_group contest_of=group_of contests=groups "
        "following=with_previous_instances recorded_contests=groups_by_identity remaining=remaining_group "
        "title=display_name"
    ),
    "coordinator.config.taken_addresses": "exchanged=cyclic_waiters waits=takeover_dependencies",
    "coordinator.config.topology": (
        "Place=ServerPlacement agents=reachable_agents coordinator_parents=master_site_coordinators "
        "coordinators_from=coordinators_for_site coordinators_of=coordinators_for_server ics=site_relays "
        "instances=roles_of_type place=placement_of places=site_by_server shell_name=agent_name"
    ),
    "coordinator.config.unknown_parts": (
        "Doubt=UnknownParts UnknownParts.fields=has_unknown_field UnknownParts.names_of=has_unknown_names "
        "of=find"
    ),
    "coordinator.config.upward_keys": "Matcher.of=matching_prefix of=of_document shown=format_key",
    "coordinator.domains.accounts": (
        "Person.called=qualified_name Rank.word=label Sites.joined=union TokenRecord.expired=is_expired "
        "TokenRecord.of=with_rights called=qualified_name entities_of=entities_prefix "
        "first_administrator=initial_admin_token known=list_accounts people_of=people_prefix"
    ),
    "coordinator.domains.login_limits": (
        "Kept=SavedLimits LoginLimiter.entered=record_success LoginLimiter.kept=snapshot "
        "Tries=LoginLimiter place=source_key_of"
    ),
    "coordinator.domains.password_workers": "CrowdedError=TooManyAttemptsError PasswordWorkers.hashed=hash",
    "coordinator.domains.requesters": "remember=from_person",
    "coordinator.domains.scopes": (
        "added=additive_scopes highest=highest_rank is_whole_role=has_all_role_rights reach=can_access "
        "reach_key=can_access_key within=is_subset"
    ),
    "coordinator.domains.sso": "Settings.identity_source=identity_settings",
    "coordinator.features": "Reader=AffectedComponents newer=newer_features",
    "coordinator.hop.ack_batch": "AckBatch.pending=has_pending",
    "coordinator.hop.artifacts.artifact_cache": (
        "ArtifactCache.adopt_own_release=import_installed_release ArtifactCache.has_pack=wait_for_pack "
        "ArtifactCache.tidy=remove_unused Depot=ArtifactCache"
    ),
    "coordinator.hop.artifacts.download": "Route=ArtifactSources Uplink=DownloadEnv",
    "coordinator.hop.artifacts.install_blocks": "Blocks=ReleaseBlockStream ReleaseBlockStream.starting_at=iter_from",
    "coordinator.hop.artifacts.replication": "pull=fetch_missing push=replicate_to_peers",
    "coordinator.hop.artifacts.service": "Service.cut=close_connections Terms=DownloadTerms",
    "coordinator.hop.artifacts.turns": (
        "TransferQueue.count=record_sent TransferQueue.place=slot TransferQueue.rank=enqueue "
        "TransferSlot.is_served=may_send Turn=TransferSlot Turns=TransferQueue"
    ),
    "coordinator.hop.bundle_forwarder": "Courier=BundleForwarder",
    "coordinator.hop.claims": "of=from_record",
    "coordinator.hop.credentials": (
        "Credentials.expired=is_expired Credentials.server=server_context "
        "Credentials.unwatch=unwatch_ca_retirement"
    ),
    "coordinator.hop.dial": "response_s=handshake_timeout_s",
    "coordinator.hop.driver": "AckTable=BatchAckHandler Side=EventForwarder",
    "coordinator.hop.enrollment": "Door=JoinEndpoint Shown=PresentedIdentity",
    "coordinator.hop.handshake_queue": "Verdict=HandshakeAction",
    "coordinator.hop.keys.connection": "framed=add_length_prefix",
    "coordinator.hop.keys.follower": "Route=KeySources",
    "coordinator.hop.keys.replica": (
        "Replica.between=changes_between Replica.changed=change_event Replica.keep_stored=run_writer "
        "Replica.span=index_range"
    ),
    "coordinator.hop.keys.service": "Service.ask=request_acks",
    "coordinator.hop.ledger": (
        "ConfigCache.begin_trial=record_unconfirmed ConfigCache.keep=record_running "
        "ConfigCache.kept=running_revision ConfigCache.next_boot=increment_boot_counter "
        "ConfigCache.raise_boot=raise_boot_counter ConfigCache.trial=unconfirmed_accepted_at "
        "Ledger=ConfigCache TRIAL=UNCONFIRMED"
    ),
    "coordinator.hop.link": (
        "Acks=AckBatcher LocalCredentials.server=server_context "
        "LocalCredentials.unwatch=unwatch_ca_retirement Own=LocalCredentials"
    ),
    "coordinator.hop.mic_client": (
        "Asker=ClientMachine ClientMachine.learn=accept_signed_objects "
        "Upstream.learn=accept_signed_objects Upstream.linked=is_connected"
    ),
    "coordinator.hop.outbox.pipe": "Line=SharedWindow tasks=background_task_group",
    "coordinator.hop.parent_requests": "PendingRequests.abandon=fail_all PendingRequests.answered=on_response Upward=PendingRequests",
    "coordinator.hop.probe": "knock=check_reachable",
    "coordinator.hop.resolver": "handshake=track_handshake keep_answers=use_server_directory",
    "coordinator.hop.serve": "Server.unknown=unauthenticated_count Strangers=UnauthenticatedHandler",
    "coordinator.hop.streams": "admitted=authorize connecting=open_socket",
    "coordinator.host.compatibility": (
        "affected=roles_restarted_by_switch fill=fill_placeholders_0_1 known=parse_mode "
        "on_server=is_server_in_mode_0_1 recorded=recorded_mode requested=requested_mode "
        "sharing=roles_sharing_directory update_server=decide_and_record_mode"
    ),
    "coordinator.host.descriptors": "available=raise_limit",
    "coordinator.host.durations": "seconds=parse_seconds written=format_duration",
    "coordinator.host.event_loop": "tune=tune_garbage_collection",
    "coordinator.host.file_pair": "FilePair.give_up=discard_previous exchange=swap_file_names",
    "coordinator.host.lock": "holder=holder_pid",
    "coordinator.host.logs": "Flood=RepetitionFilter Log.bound=bind",
    "coordinator.host.machine_record": "Facts.contradicts=is_different_machine boot=short_boot_id stored=load",
    "coordinator.host.private_key": "is_of=matches_certificate",
    "coordinator.host.process_tree": "adopt_orphans=set_subreaper end_now=kill_and_wait",
    "coordinator.host.procfs": "Stat.running=is_running",
    "coordinator.host.role_types": "for_servers=with_builtin_job",
    "coordinator.host.secret_input": "file=read_file oddity=whitespace_warning piped=read_stdin readings=possible_decodings",
    "coordinator.host.settings": "Layout=ServerDirectoryLayout ServerDirectoryLayout.word=quoted_root given=dir_option",
    "coordinator.host.staging": "check_unused=require_empty_directory emptied=undo_creation filled=stage_files",
    "coordinator.host.ticks": "reading=watch_readable sleep=sleep_until_tick until=poll_until watching=poll_in_background",
    "coordinator.host.unix_socket": "LOOK_S=CHECK_INTERVAL_S there=file_exists",
    "coordinator.host.yaml_edit": "changed=edit_to_match",
    "coordinator.limits": (
        "ASKS_UNDER_WAY=REQUESTS_IN_FLIGHT KV_WRITES_UNDER_WAY=KV_WRITES_IN_FLIGHT "
        "SENDS_UNDER_WAY=SENDS_IN_FLIGHT SSO_CALLS_UNDER_WAY=SSO_CALLS_IN_FLIGHT"
    ),
    "coordinator.mic.artifacts.catalogue": (
        "Catalogue.depot=artifact_cache Catalogue.stored=stored_records attach=load_records of=from_context"
    ),
    "coordinator.mic.artifacts.pinning": "check=require_artifacts_stored",
    "coordinator.mic.artifacts.releases": "index=read_release_index offered=get_install_release own=ensure_current_release",
    "coordinator.mic.artifacts.site_access": "ArtifactConsumers.include=is_used_at_site Users=ArtifactConsumers allows=may_download",
    "coordinator.mic.artifacts.uploads": "name_content=register_artifact_name",
    "coordinator.mic.artifacts.usage": "Use=RoleUsage downloads=download_progress_by_site layout=references_by_server uses=role_usages",
    "coordinator.mic.artifacts.verbs": "listed=list_artifacts",
    "coordinator.mic.backup.export": "attach=enable_backups read=read_chunk",
    "coordinator.mic.config.compatibility_mode": "of_system=with_system_mode_0_3 settle=choose_mode",
    "coordinator.mic.config.compiling": "Workspace=CompilerCache checked=validate_with_limits judged=validate_files",
    "coordinator.mic.config.document_source": (
        "FoundError=FindingsError as_written_now=normalize_notation draft=draft_files "
        "faults=to_api_faults generated=prepare_generated kept_revision=load_stored_revision "
        "of_document=wrap_generated of_draft=load_draft of_revision=revalidate_revision "
        "prepared=prepare_document read=parse_and_validate texts=stored_files valid=require_valid"
    ),
    "coordinator.mic.config.kept_source": (
        "differ=contents_differ has_second_schema=uses_tiercast2_rules joined=concatenate "
        "of_migration=migration_files of_revision=files_of_revision"
    ),
    "coordinator.mic.config.known_versions": (
        "lacking=servers_lacking older=outdated_servers require=require_feature_support "
        "warnings=outdated_offline_warnings"
    ),
    "coordinator.mic.config.plan": (
        "absent=offline_servers beside=run_in_thread_if_large forget=clear_cache held=servers_by_revision "
        "larger=larger_document live=live_documents members=store_members once=compute_cached "
        "pause=yield_if_large ranges=servers_by_oldest_revision"
    ),
    "coordinator.mic.config.prepare_status": "LOOK_S=POLL_INTERVAL_S ask=poll_servers",
    "coordinator.mic.config.receiver_warnings": "of=for_document",
    "coordinator.mic.config.recompiled": "warnings=rerendered_file_warnings",
    "coordinator.mic.config.returning": (
        "LOOK_S=POLL_INTERVAL_S all_linked=are_all_connected concerns=may_pass_after_reconnect "
        "present=reconnecting_servers returning=expected_to_reconnect waited=wait_for_reconnect"
    ),
    "coordinator.mic.config.revision_changes": "check_server=require_known_server of_revision=load_summary puts=store_operations",
    "coordinator.mic.config.revision_traces": (
        "begun=start_operation cause=trace_id_of ended=finish_operation reached_ms=time_to_ready_ms "
        "told=format_trace_id"
    ),
    "coordinator.mic.config.running_system": "Templates=TemplateCompatibility of=from_context",
    "coordinator.mic.config.secret_pins": "pinned=pin_secrets root_warnings=root_access_warnings",
    "coordinator.mic.holds.freezes": "forbidden=rejection_reason indivisible=indivisible_changes reached=affected_by_site",
    "coordinator.mic.holds.verbs": "LOOK_S=CHECK_INTERVAL_S listed=list_holds maintain=begin_maintenance views=holds_in_force",
    "coordinator.mic.jobs.collector": "ASKED_AT_ONCE=MAX_POLLS_PER_TICK",
    "coordinator.mic.jobs.history": "read=get_job_history",
    "coordinator.mic.jobs.listing": "described=describe_role listed=list_jobs",
    "coordinator.mic.jobs.receipts": "take_receipt=record_receipt take_reports=record_reports",
    "coordinator.mic.jobs.run_queue": "settle=remove_finished",
    "coordinator.mic.jobs.servers": "ack=last_server_ack known=cached_table placed=placed_jobs table=load_table take=record_report",
    "coordinator.mic.keyspace.ack_keys": "AckKeys.since=events_since",
    "coordinator.mic.keyspace.key_access": (
        "Rights.may_read=check_read Rights.may_write=check_write full=full_key given=decode_text "
        "item=to_api_item shown=format_key"
    ),
    "coordinator.mic.keyspace.quiet_ranges": "QuietRanges.reach=unchanged_until",
    "coordinator.mic.keyspace.quota": "Held=Reservation Usage.counted=wait_until_counted Usage.includes=wait_for_revision",
    "coordinator.mic.keyspace.server_keys": "ServerKeys.place=set_servers ServerKeys.room=free_space",
    "coordinator.mic.keyspace.transactions": "Keyspace.alone=exclusive",
    "coordinator.mic.keyspace.write_lock": "WriteLock.alone=exclusive",
    "coordinator.mic.kv.leases": "listed=list_leases",
    "coordinator.mic.kv.operations": "bounded=check_leases_and_deletes",
    "coordinator.mic.members.finish": "LOOK_S=CHECK_INTERVAL_S finish=advance_cleanup",
    "coordinator.mic.members.prepare": (
        "act=run_action cancel=cancel_move decision=commit_operations fact=planner_facts "
        "followers=lagging_members leaves=must_step_down left=retire_member order=send_copy_order "
        "ready=ready_move record=move_in_progress"
    ),
    "coordinator.mic.migration.admin_endpoints": "Access=EndpointUsage fact=planner_facts followed=record_client_poll note=record_endpoint",
    "coordinator.mic.migration.free_ports": "fact=planner_facts",
    "coordinator.mic.migration.merging": "describes=source_matches_document merged=merge_change",
    "coordinator.mic.migration.outdated": "told=describe_outdated_clients",
    "coordinator.mic.monitoring.rollout_trace": "ASKED_WITHIN_S=REQUEST_TIMEOUT_S Way=CriticalPath",
    "coordinator.mic.outbox.backlogs": "fresh_warning=query_and_describe_backlog of_removal=removal_warnings",
    "coordinator.mic.passing_on": "LOOK_S=POLL_INTERVAL_S PassingOn=HandoverServer",
    "coordinator.mic.people.accounts": (
        "account=safe_account_label check_added_rights=check_no_escalation check_reach=check_token_scopes "
        "domain_kept=resolve_domain domain_meant=resolve_managed_domain drops=delete_operations "
        "followed=token_updates listed=list_accounts name_meant=validate_name note_meant=validate_note "
        "proven=verify_password puts=put_operations"
    ),
    "coordinator.mic.people.audit_query": "listed=list_entries",
    "coordinator.mic.people.domain_export": "take=import_domain",
    "coordinator.mic.people.domains": (
        "Kept=DomainContents attach=attach_entity detach=detach_entity kept=read_contents listed=list_domains"
    ),
    "coordinator.mic.people.last_administrator": (
        "firsts=bootstrap_tokens not_the_last=check_not_last_admin somebody_enters=check_login_possible "
        "still_enters=check_import"
    ),
    "coordinator.mic.people.login": "claim=create_first_admin",
    "coordinator.mic.people.login_attempts": "recall=load",
    "coordinator.mic.people.site_limits": "check_rank=reject_limited_admin requested=parse_requested stored=to_stored suffix=format_suffix",
    "coordinator.mic.people.tokens": "Wanted=TokenOptions issued=issued_response listed=list_tokens made=build_token ttl=validate_ttl",
    "coordinator.mic.problems.notifying": "test=send_test_message",
    "coordinator.mic.problems.of_sites": "SiteObservation.is_unresolved=should_stay_listed Survey=SiteObservation day=format_date",
    "coordinator.mic.problems.of_system": "found=find_problems",
    "coordinator.mic.problems.outbox": (
        "Notice.is_news=needs_sending Outbox=ReceiverOutbox ReceiverOutbox.delivered=record_delivery "
        "ReceiverOutbox.failed=record_failure ReceiverOutbox.follow=update_notices"
    ),
    "coordinator.mic.problems.register": "OpenProblemRegistry.listed=listed_problems Register=OpenProblemRegistry",
    "coordinator.mic.problems.saving": "Records=PrefixRecordStore",
    "coordinator.mic.programs.active_roles": "ActiveRoles.turn=run_pass",
    "coordinator.mic.programs.followers": "Follower=ReferringServer Followers.turn=send_updates LOOK_S=CHECK_INTERVAL_S",
    "coordinator.mic.programs.live_groups": "LiveGroups.contests=standby_groups",
    "coordinator.mic.programs.logs": "Followers=LogWaiterCount",
    "coordinator.mic.programs.role_lookup": "Place=RoleLocation",
    "coordinator.mic.remote.audit_entries": "Results=PendingAuditResults write_start=audit_session_start",
    "coordinator.mic.remote.inputs": "accepted=input_status",
    "coordinator.mic.remote.pace": "Pace=PieceSizer",
    "coordinator.mic.remote.sessions": (
        "Group=SessionGroup Line=SiteChannel Session.has_news=has_updates "
        "SessionGroup.attended=track_request Table=SessionTable"
    ),
    "coordinator.mic.remote.transfer": "attend=run_session",
    "coordinator.mic.remote.verbs": "read=read_sessions type_keys=send_keystrokes",
    "coordinator.mic.request.authentication": "Authenticator.known=authenticate Authenticator.refused=audit_refusal Reception=Authenticator",
    "coordinator.mic.request.context": (
        "RequestContext.act=dispatch_outputs RequestContext.compatible=is_mode_0_1 "
        "RequestContext.decoded=decode_document RequestContext.may_change=require_writable "
        "RequestContext.moves=mark_store_moved RequestContext.office=leadership "
        "RequestContext.publish_owed=publish_postponed RequestContext.settle=end_grace_period"
    ),
    "coordinator.mic.request.copies": "check=reject_cloned_server",
    "coordinator.mic.request.health": (
        "has_revision=is_ack_current is_installed=has_ever_connected of_server=server_condition "
        "scheduled_roles=roles_changed_by_awaited"
    ),
    "coordinator.mic.request.idempotency": (
        "activation=earlier_activation keep_response=cache_response kept_response=cached_response "
        "preparation=earlier_preparation remembered=record_request reused=reused_key_error"
    ),
    "coordinator.mic.request.long_poll": "until_above=wait_until_above",
    "coordinator.mic.request.notifier": "Notifier.changed=wait_for_change Notifier.progressed=notify_progress",
    "coordinator.mic.request.other_names": "hint=lookup_command_hint",
    "coordinator.mic.request.permissions": (
        "DOOR=JOIN_ENDPOINT Proven=SignedOperation least=minimum_rank over=accepted_connections "
        "proven=find_signed_operation"
    ),
    "coordinator.mic.request.rollout": (
        "back=default_rollback_revision ended=is_finish_unrecorded now=with_current_state "
        "parent=previous_revision superseded=with_final_outcome"
    ),
    "coordinator.mic.request.server_requests": (
        "Failure.is_unconfirmed=may_have_executed ServerRequests.answered=on_response Shared=SharedRequest"
    ),
    "coordinator.mic.request.store_loss": "LOOK_S=CHECK_INTERVAL_S",
    "coordinator.mic.request.visibility": "serving=sites_serving within=sites_within",
    "coordinator.mic.restarts.handovers": "followers=follower_restarts",
    "coordinator.mic.restarts.pending": (
        "Owed=PendingChange compacted=compact_changes encoded=encode_changes exists=has_pending_restarts "
        "grouped=group_by_conditions of=changes_of outstanding=drop_started owing=restarts_by_server "
        "runs=running_revision with_vanishing_windows=inline_removed_windows"
    ),
    "coordinator.mic.restarts.projection": (
        "Instructions=TargetInterpreter Projection=RestartPredictor "
        "Restart.asks_programs=can_programs_postpone Staged=StagedRevision "
        "TargetInterpreter.timing_of=simulate_timing in_first_step=mark_as_first_step "
        "in_step=later_step_restarts programs_of=program_effects_by_server"
    ),
    "coordinator.mic.restarts.restart_status": (
        "interrupted=interrupted_servers left_waiting=count_waiting_on_others "
        "of_server=describe_for_server of_servers=describe_for_site "
        "only_windows_remain=all_wait_for_windows scheduled=count_scheduled"
    ),
    "coordinator.mic.rollout.actions.controller": "carry_out=commit_decision",
    "coordinator.mic.rollout.actions.engine": (
        "activate_alone=activate_without_rollout exempt=exempt_from_keep open_window=bypass_windows "
        "pass_rollout=overtake_rollout way_to=plan_migration"
    ),
    "coordinator.mic.rollout.actions.transaction": (
        "Revision=NewRevision Transaction.announce=add_event "
        "Transaction.change_window=change_restart_policy Transaction.delay_restarts=update_restart_delays "
        "Transaction.release_newer_sites=unprotect_newer_sites Transaction.retarget=sign_new_target "
        "Transaction.set_window=set_restart_policy Transaction.summarise=update_legacy_summaries"
    ),
    "coordinator.mic.rollout.planning.conditions": (
        "activated=restart_policy_for_activation kind_of=restart_kind_of opened=without_windows "
        "prepared=restart_policy_for_prepare"
    ),
    "coordinator.mic.rollout.planning.guards": "check=run_all conflict=rollout_conflict_error warnings=run_as_warnings",
    "coordinator.mic.rollout.planning.observation": "is_released=is_released_to_server needs_checks=needs_server_checks",
    "coordinator.mic.rollout.planning.replicas": (
        "announced=keep_breaches_of_change budget=restart_budget census=list_replicas down=unready_roles "
        "last_replicas=servers_breaching_keep with_announced=with_keep_breaches"
    ),
    "coordinator.mic.rollout.planning.restart_queue": "remark=describe_replica_wait updated=update_restart_policy",
    "coordinator.mic.rollout.planning.strategy": "affected=affected_servers rollout_id=new_rollout_id",
    "coordinator.mic.rollout.planning.windows": (
        "awaited=awaited_window check=check_can_wait is_scheduled=only_waits_for_windows "
        "left_over=servers_still_waiting promoted=promoted_servers refusal=not_gradual_error"
    ),
    "coordinator.mic.rollout.planning.withdrawn_changes": "by=undone_conditions restored=restore_conditions",
    "coordinator.mic.rollout.reports.forecast": "of=predict_restarts",
    "coordinator.mic.rollout.reports.forecast_notes": "of=for_restarts",
    "coordinator.mic.rollout.reports.views": (
        "look=poll_rollout look_at_migration=poll_migration look_at_prepared=describe_prepared "
        "selected=select_rollout view=describe_rollout"
    ),
    "coordinator.mic.rollout.rules.cohorts": (
        "Layout=StageLayout Member=AffectedServer divide=assign_to_stages "
        "divide_upgrade=assign_upgrade_stages early=encode_early_servers fits=fits_in_target"
    ),
    "coordinator.mic.rollout.rules.decide": "early=encode_early_servers",
    "coordinator.mic.rollout.rules.policy": "warnings=unused_setting_warnings",
    "coordinator.mic.rollout.rules.recovered_limits": (
        "all_holds=recovered_holds freezes=freezes_in_target window=reissued_restart_policy "
        "with_way_back=with_return_conditions"
    ),
    "coordinator.mic.rollout.starting": "Built=BuiltChange build=build_transaction",
    "coordinator.mic.rollout.tracks.overtaking": (
        "in_one_step=with_former_site_names passes=bypasses_running_rollout "
        "separated=separate_from_rollout without_rollout=document_undoing_rollout"
    ),
    "coordinator.mic.rollout.tracks.request": "Proposal.repeats_running=repeats_staged_rollout RuledOutError=RuleViolationError",
    "coordinator.mic.secrets.access": "check=check_may_change_secret check_overrides=check_may_override_rollout",
    "coordinator.mic.secrets.delivery": "known_to=secrets_delivered_to release=payload_for_server",
    "coordinator.mic.secrets.records": "payload=read_decrypted_payload",
    "coordinator.mic.secrets.revisions": "distributed=distributed_documents live=live_documents",
    "coordinator.mic.secrets.upkeep": "encrypt_again=reencrypt on_activation=last_used_version_writes",
    "coordinator.mic.secrets.usage": "listed=list_secrets",
    "coordinator.mic.secrets.versions": (
        "Rotation=VersionToRollOut check_count=check_fits_transaction current_of=effective_version "
        "described=index_entry generated=generate_first with_value=version_for_value"
    ),
    "coordinator.mic.servers.admissions": "name_is_taken=name_taken_error puts=put_operations signed=sign_all",
    "coordinator.mic.servers.bundle_secrets": "collect=encrypt_secrets_for_servers",
    "coordinator.mic.servers.bundles": "take_acks=record_acks",
    "coordinator.mic.servers.enroll": "admission=new_membership_record proven_key=verified_key requested=parse_csr",
    "coordinator.mic.servers.join": "accept=name_unnamed_server lines=list_tokens written=format_address",
    "coordinator.mic.servers.revoke": "puts=put_operations trust=sign_trust_bundle",
    "coordinator.mic.servers.rotate_keys": (
        "Progress=RotationProgress Waited=LaggingServer publics=fetch_public_keys "
        "rotate_keys=rotate_signing_key sign_anew=sign_with_current_key"
    ),
    "coordinator.mic.servers.unplaced": "away_s=offline_s place=describe_connection",
    "coordinator.mic.servers.ws_certificate": "Wanted=CertificateRequest",
    "coordinator.mic.service": (
        "Mic.answered=handle_request Mic.fallen=step_down_reason Mic.on_behalf=run_authorized "
        "RETIRE_LOOK_S=RETIRE_CHECK_S SETTLE_LOOK_S=SETTLE_POLL_S"
    ),
    "coordinator.mic.sso.access": "missing_secret=missing_secret_error provider=connect_to_provider",
    "coordinator.mic.sso.identities": "is_complete=has_required_claims",
    "coordinator.mic.sso.login": "offer=get_login_offer",
    "coordinator.mic.sso.provider": "Provider.login_page=login_page_url",
    "coordinator.mic.sso.settings": "required=require_settings",
    "coordinator.mic.sso.tickets": "Pending=PendingLogin",
    "coordinator.mic.sso.transport": "unavailable=unavailable_error",
    "coordinator.mic.startup": "Memory=LocalState",
    "coordinator.mic.state.audit_log": "Index.displaced=displaced_by Index.written=record_write",
    "coordinator.mic.state.bootstrap": "First=FirstServer content=verify_seed first_objects=create_signed_seed",
    "coordinator.mic.state.chunks": "joined=join split=chunk_write_operations",
    "coordinator.mic.state.consistency_check": "Inspected=CheckResult",
    "coordinator.mic.state.event_log": "Book=JournalState Journal.look=record_snapshot Look=Snapshot",
    "coordinator.mic.state.failover": (
        "Board=FailoverState FailoverState.dependent_groups=coordinator_dependent_groups "
        "Pending=PendingSwitchover"
    ),
    "coordinator.mic.state.high_water_mark": (
        "Sound=UpToDate Staging=StagingDisk judge=evaluate_store outdated=outdated_mark refuse=recovery_error"
    ),
    "coordinator.mic.state.holds": (
        "for_target=freezes_for_target in_force=unexpired_holds maintained=servers_in_maintenance "
        "over=maintenance_of renamed=rename_sites told=format_hold"
    ),
    "coordinator.mic.state.job_history": "merged=merge_runs past=to_past_run",
    "coordinator.mic.state.job_table": (
        "JobReportTable.asking=record_poll JobReportTable.expect=schedule_early_poll "
        "JobReportTable.failed=failed_jobs JobReportTable.news=pending_events "
        "JobReportTable.request_for=next_report_request JobReportTable.take=record_report "
        "Queued=QueuedRequest Table=JobReportTable"
    ),
    "coordinator.mic.state.join_tokens": "Join=JoinToken pruned=prune_operations",
    "coordinator.mic.state.kept_events": (
        "Log.expired=expired_batches Log.look=events_for_snapshot Log.take=add_batch "
        "Log.unwell=unconverged_servers"
    ),
    "coordinator.mic.state.keys": (
        "TRIAL=UNCONFIRMED body=document_body_prefix changes=change_summary_prefix events=event_batch_key "
        "record=revision_record_key sealed=encrypted_ca_keys_key seen=last_seen_key"
    ),
    "coordinator.mic.state.leadership": (
        "HeldError=LeadershipHeldError Leadership.take=acquire Means=LeadershipEnv Office=Leadership "
        "holder=other_leader_id name_of=server_display_name replaced=deposed_error"
    ),
    "coordinator.mic.state.machine_table": (
        "MachineFactsTable.asked=record_poll MachineFactsTable.of=reading_of "
        "MachineFactsTable.take=record_response Table=MachineFactsTable"
    ),
    "coordinator.mic.state.membership": (
        "LastAsked=TargetsCache TargetsCache.of=get asked=target_servers enrolled=is_enrolled "
        "expelled=mark_expelled is_successor=received_name_after numbered=assign_serials "
        "parked=mark_parked placeholder=placeholder_id readmitted=restore_record "
        "replaced=replaced_servers seated=updates_on_activation unnamed=provisional_name"
    ),
    "coordinator.mic.state.migrations": "Documents.named_in=update_record",
    "coordinator.mic.state.moves": (
        "Copies.answer_knocks=accept_probes Copies.taking=progress_of Move=StoreMove "
        "Progress=CopyProgress StoreMove.begun=has_begun StoreMove.seats=new_members"
    ),
    "coordinator.mic.state.prepare_answers": "Looks=PrepareResponses PrepareResponses.of=select_revision",
    "coordinator.mic.state.records": (
        "Holder=ActiveInstance Migration=LegacyMigration SiteSeen=LastKnownSiteState "
        "Staged=LegacyStagedRollout TRIAL=UNCONFIRMED Trial=UnconfirmedRevision Tried=LoginAttempts"
    ),
    "coordinator.mic.state.rollout_progress": "Progress.replica_remarks=replica_notes Waiting=WaitReason",
    "coordinator.mic.state.rollout_record": (
        "Origin=PolicyValueSource aborted=mark_aborted advanced=advance_step "
        "has_arrived=is_final_document_active"
    ),
    "coordinator.mic.state.rollout_summaries": (
        "Summaries=LegacySummaries from_trial=from_unconfirmed imported=rebuild_record "
        "updated=update_from_record"
    ),
    "coordinator.mic.state.secret_index": "Secret.pinned=version_by_pin",
    "coordinator.mic.state.server_counts": "Totals.due=due_servers Totals.missed=record_miss Totals.take=record_counts",
    "coordinator.mic.state.state": (
        "expanded=expand_document forget_unused=delete_withdrawn_revisions prune=prune_old_revisions "
        "unloaded=from_content"
    ),
    "coordinator.mic.state.takeover": "until_change=wait_for_lease_change",
    "coordinator.mic.upgrades.downgrade": "check=find_obstacles",
    "coordinator.mic.views.events": "LOOK_S=POLL_INTERVAL_S differ=diff_documents events=wait_for_events observe=take_snapshot",
    "coordinator.mic.views.histories": "asked=fetch_exit_history brief=summarize_history",
    "coordinator.mic.views.last_known_roles": "of=for_server",
    "coordinator.mic.views.last_seen": (
        "Places=ServersBySite Watcher.has_news=has_changes picture=take_snapshot remembered=load_states "
        "rest_s=save_delay_s"
    ),
    "coordinator.mic.views.past_events": "log=load_event_log past=list_events",
    "coordinator.mic.views.placement_index": "Laid=ServerLayout of=all_servers on=for_server update=refresh_index",
    "coordinator.mic.views.site_details": "of=for_sites",
    "coordinator.mic.views.status": (
        "blocking=blocking_server_view confirmation=confirmation_view good=is_converged_without_warning "
        "view=rollout_view"
    ),
    "coordinator.propagation.bundles": "check=check_applicable feed=feed_to_verifier is_taken=is_processed",
    "coordinator.propagation.child.freshness": (
        "Freshness=StalenessTracker StalenessTracker.heard=on_heartbeat "
        "StalenessTracker.is_quiet=is_coordinator_silent"
    ),
    "coordinator.propagation.child.handshake": "Dialled=DialledPeer Me=ChildIdentity mistrust=rejection_reason",
    "coordinator.propagation.child.next_target": (
        "PendingTarget.awaits=set_record PendingTarget.has_previous=begin_active_download "
        "PendingTarget.is_stuck=should_switch_link PendingTarget.nudge=retry_stalled "
        "PendingTarget.start_again=restart_download Wanted=PendingTarget "
        "out_of_order=check_target_is_newer previous=digests_needed_for_revert"
    ),
    "coordinator.propagation.child.object_verifier": (
        "Changed=ContentStored Intake=Verifier Verifier.again=allow_refetch Verifier.busy=is_busy "
        "Verifier.distrust=last_rejection_reason Verifier.gone=on_disconnect "
        "Verifier.hold=enable_prefetch Verifier.judged=on_validated Verifier.nudge=retry_stalled "
        "Verifier.offered=on_offer Verifier.piece=on_chunk Verifier.refusing=has_rejected "
        "Verifier.shelf=bodies Verifier.stored=on_stored Verifier.storing_target=target_being_stored"
    ),
    "coordinator.propagation.child.parent_search": (
        "Order=StreamSources Phase=AttemptPhase Search.by_link=attempt_by_link "
        "Search.cut_off=cut_off_parents Search.failed=on_failure Search.follow=set_parents "
        "Search.forget=remove_attempt Search.lagging=mark_lagging Search.linked=current_attempt "
        "Search.referred=on_referral Search.start_over=reset_backoff Search.turned_away=on_denied "
        "Search.welcomed=on_welcome for_streams=order_stream_parents"
    ),
    "coordinator.propagation.child.prepared_body": (
        "Holding=Prefetch Prefetch.again=allow_refetch Prefetch.gone=on_disconnect "
        "Prefetch.nudge=retry_stalled Prefetch.piece=add_chunk Prefetch.refused=mark_refused "
        "Prefetch.stored=mark_stored Prefetch.teach=cache_encoding Prefetch.want=set_revision "
        "Stage=DownloadStage Told=PrepareStatus Trouble=Problem full=storage_refusal"
    ),
    "coordinator.propagation.child.referrals": "ParentList.take=update Referrals=ParentList",
    "coordinator.propagation.child.refusal_log": "Complaints=RejectionLog RejectionLog.gone=on_disconnect",
    "coordinator.propagation.child.subscriber": (
        "Down=ParentDisconnected Freshened=HeartbeatReceived RaiseBoot=BootCounterTooLow "
        "Subscriber.follow=set_parents Subscriber.intake=verifier Subscriber.shown=on_child_heartbeat "
        "Subscriber.use_streams_of=set_stream_parents "
        "Subscriber.yield_to_original=disconnect_as_duplicate TellAgain=ResendRequired Up=ParentConnected"
    ),
    "coordinator.propagation.convergence": (
        "Asked=TargetServer Convergence.asked=targets Convergence.defers=is_waiting_for_window "
        "Convergence.excuse=set_maintenance Convergence.excused=in_maintenance "
        "Convergence.identity_remark=identity_warning Convergence.is_good=is_converged_without_warning "
        "Convergence.keeps_newer=keeps_newer_revision Convergence.note_copies=set_duplicate_warnings "
        "Convergence.remark=warning Convergence.remarked=servers_with_warnings "
        "Convergence.remember=state_to_store Convergence.rows=record_rows"
    ),
    "coordinator.propagation.expected": (
        "Expected=ExpectedRevisions ExpectedRevisions.ahead=reached_servers_summary "
        "ExpectedRevisions.changed=changed_servers "
        "ExpectedRevisions.is_ahead=is_reached_by_staged_rollout ExpectedRevisions.keep=retain "
        "ExpectedRevisions.of=for_server ExpectedRevisions.others=unreached_servers_summary "
        "ExpectedRevisions.reverted=has_reverted"
    ),
    "coordinator.propagation.failover.comparison": (
        "checked_standby=with_verified_sync_state expects_files=other_instance_has_files "
        "judge_holder=evaluate_regressed_holder outdated=mark_outdated"
    ),
    "coordinator.propagation.failover.coordinating": "Rest=IdlePeriod",
    "coordinator.propagation.failover.copies": "Marking=MarkerScheduler noted=update_copies restored=restore_markers without=without_marker",
    "coordinator.propagation.failover.departures": "Departure=RevisionPrerequisite",
    "coordinator.propagation.failover.electorate": (
        "candidates=voter_candidates limitation=coordinator_dependency_reason "
        "settings_of=settings_for_members"
    ),
    "coordinator.propagation.failover.evidence": "Seen=ObservedInstance View.absence=absence_reason",
    "coordinator.propagation.failover.explanations": "waits=wait_reason",
    "coordinator.propagation.failover.handovers": "obstacle=handover_obstacle unproven=takeover_obstacle",
    "coordinator.propagation.failover.holders": (
        "candidates=takeover_candidates first_choice=first_holder_candidates "
        "first_holder=with_first_holder forced=force_holder"
    ),
    "coordinator.propagation.failover.naming": "Names.of=from_revision",
    "coordinator.propagation.failover.older": "decisions=to_legacy_decisions resumed=resume_vote",
    "coordinator.propagation.failover.placements": "departing=with_departure described=with_revision",
    "coordinator.propagation.failover.protection": "with_unchecked=mark_missing_sync_commands",
    "coordinator.propagation.failover.records": (
        "Copy=DataCopy Record.announcement=announced_holder Record.copy_of=recorded_data_of "
        "Record.is_site_run=is_voted_by_site_servers Record.tenure=lease_validity_key"
    ),
    "coordinator.propagation.failover.site": "provisional=provisional_record strangers=unidentified_contacts",
    "coordinator.propagation.failover.succession": "states=displayed_states",
    "coordinator.propagation.failover.voting": (
        "Participant.departed=departing_servers Participant.found=bootstrap "
        "Participant.heard=recent_report Participant.is_changing=is_decision_in_progress "
        "Participant.is_successor=is_replaced_machine Participant.override=force_record"
    ),
    "coordinator.propagation.holdings": "Holdings=RelayInventory RelayInventory.verified=verified_objects",
    "coordinator.propagation.keys.batch_signature": "unverified=decode_unverified",
    "coordinator.propagation.keys.flow": "Pace=RateLimiter",
    "coordinator.propagation.keys.grants": "readable=readable_prefixes",
    "coordinator.propagation.keys.hash_tree": "changed=apply_changes",
    "coordinator.propagation.keys.history": "hides_keys=may_hide_transient_keys",
    "coordinator.propagation.keys.messages": "Head=SiteKeyDigests",
    "coordinator.propagation.keys.receiver": "Receiver.take=apply_update",
    "coordinator.propagation.keys.sender": "Sender.skip_to=record_cached_update Shared=UpdateCache UpdateCache.towards=updates_to",
    "coordinator.propagation.keys.snapshot": "matching=matching_trees patched=apply_patches",
    "coordinator.propagation.master": "Master.freshen=set_heartbeat Master.shelf=bodies Served=ServedState",
    "coordinator.propagation.mirror": "Content.running=with_running Content.take=with_object Content.take_all=with_objects",
    "coordinator.propagation.needs": "ArtifactsAndSecrets.lacking=describe_missing Fallback=LastGoodParams Items=ArtifactsAndSecrets",
    "coordinator.propagation.operations": "Handler=HandlingComponent Sender=SenderKind permitted=find_permitted",
    "coordinator.propagation.outbox.messages": "Room=Capacity Slice=EntryRange",
    "coordinator.propagation.outbox.receiving": "accept=select_new_entries has_grown=should_announce_free_space",
    "coordinator.propagation.outbox.sending": "Reported=ReportedKeysState Session.is_waiting=is_awaiting_receipt Session.slice=next_entry_slice",
    "coordinator.propagation.outbox.window": "Sent=UnackedChunk",
    "coordinator.propagation.parent.ack_table": (
        "Table.claimed=record_claim Table.linked=record_connect Table.note=set_relay_warning "
        "Table.refused=record_refusal Table.remarked=set_warning Table.take_acks=record_acks "
        "Table.take_group=record_group Table.tell_all=schedule_full_report "
        "Table.unlinked=record_disconnect Table.wait=cancel_report"
    ),
    "coordinator.propagation.parent.authorization": "Reader=ExpandedDocumentCache Situation=AuthorizationContext judge=authorize",
    "coordinator.propagation.parent.child_acks": "claimed=limit_to_scope take=record_ack take_group=record_group",
    "coordinator.propagation.parent.children": (
        "Child.admit_as=set_permissions Child.remark=warning ChildRemarked=ChildWarningChanged "
        "ChildSign=ChildHeartbeat"
    ),
    "coordinator.propagation.parent.drain": "Drain.over=is_over",
    "coordinator.propagation.parent.duplicate_identity": (
        "DuplicateDetector.doubled=is_duplicate DuplicateDetector.taken_over=record_replaced_connection "
        "Twins=DuplicateDetector"
    ),
    "coordinator.propagation.parent.failover_polls": "Gathering=ResponseBatcher ResponseBatcher.pass_on=forward shared=mark_for_shared_packet",
    "coordinator.propagation.parent.machines": (
        "ConnectedMachines.connected=record_connect ConnectedMachines.disconnected=record_disconnect "
        "ConnectedMachines.is_copy=is_duplicate_machine ConnectedMachines.keep=retain "
        "ConnectedMachines.rejected=record_rejection ConnectedMachines.remarks=warnings "
        "ConnectedMachines.take_copies=take_duplicates_to_reject "
        "ConnectedMachines.take_successors=promote_ignored_machines Machines=ConnectedMachines"
    ),
    "coordinator.propagation.parent.metered_sites": (
        "HeartbeatSchedule.excuses=is_silence_expected HeartbeatSchedule.gone=on_disconnect "
        "Schedule=HeartbeatSchedule"
    ),
    "coordinator.propagation.parent.missing_objects": (
        "Lack=MissingObjects announced=heartbeat_groups due=permitted_numbers frames=build_offer_frames "
        "furthest=max_numbers grouped=group_children lacking=for_child sent_at_first=initial_sent_serials"
    ),
    "coordinator.propagation.parent.offered_revisions": (
        "Offered=OfferedRevision Offers.adopted_as=offer_adopted_by_document Offers.gone=on_disconnect "
        "Offers.piece=add_chunk Offers.pulls=due_chunk_requests Offers.take=record_offer"
    ),
    "coordinator.propagation.parent.parked_servers": (
        "Sightings=UnassignedServerReports UnassignedServerReports.keep=retain "
        "UnassignedServerReports.remark=warning UnassignedServerReports.rows=record_rows "
        "UnassignedServerReports.way=route_to"
    ),
    "coordinator.propagation.parent.publisher": (
        "Publisher.beat_early=send_heartbeat_early Publisher.by_peer=newest_child_on_server "
        "Publisher.freshen=set_heartbeat Publisher.may_ask=may_send_request Publisher.owns=is_child_link "
        "Publisher.refer=set_referrals Publisher.remember=record_epoch Publisher.say_bye=disconnect_all "
        "Publisher.take_acks=record_acks Publisher.take_beats=record_heartbeats "
        "Publisher.take_group=record_group"
    ),
    "coordinator.propagation.parent.requests": (
        "Asked=RequestReceived Asks=RequestTracker Owner=Requester RequestTracker.answered=on_response "
        "RequestTracker.gone=on_disconnect RequestTracker.received=on_request "
        "refusal=not_allowed_response"
    ),
    "coordinator.propagation.parent.restart_permits": "Permits=RestartPermitIssuer as_reported=with_reported_state",
    "coordinator.propagation.parent.seniority": (
        "IdentityArbiter.replaces=new_machine_wins REMARK=WARNING_PREFIX Seniority=IdentityArbiter "
        "remark=duplicate_machine_warning"
    ),
    "coordinator.propagation.protocol.ack_bounds": (
        "fitting=truncate_ack fitting_of_node=truncate_node_ack fitting_rollup=truncate_rollup "
        "fitting_rows=truncate_rows"
    ),
    "coordinator.propagation.protocol.activity": "Active=ActiveInstanceNotice Decision=ModeDecision Told=InstanceReport",
    "coordinator.propagation.protocol.effective": (
        "Began=ConfirmationStart Kept=KeptRevision is_early=is_reached_by_staged_rollout "
        "named=find_by_digest others=other_revisions running=running_revision share=canary_hash_threshold"
    ),
    "coordinator.propagation.protocol.events": (
        "Arrived=ChildConnected Gone=Disconnected Heard=FrameReceived Judge=Validate "
        "Judged=ValidationResult Note=LogEntry Proof=PeerAuthInfo Receiving=SlowFrameArriving "
        "Stored=StoreResult"
    ),
    "coordinator.propagation.protocol.exec_orders": "Connect=ConnectToLocalPort Input=TerminalInput Open=OpenFile Read=ReadOutput Start=RunCommand",
    "coordinator.propagation.protocol.join_messages": (
        "Carried=RelayedRequest Leave=LeaveRequest Left=LeaveResponse Sealed=AuthenticatedGrant "
        "answer=decode_answer carried=decode_relayed framed=encode_frame grant=decode_grant "
        "greeting=decode_greeting leave=decode_leave request=decode_request"
    ),
    "coordinator.propagation.protocol.messages": "Level.word=label",
    "coordinator.propagation.protocol.objects": (
        "Admission.names_key=accepts_key Application.window=restart_policy Conditions=RestartConditions "
        "Early=EarlyServers Fresh=CoordinatorHeartbeat HeldServers.joined=union Hold=HeldServers "
        "Keep=MinReadyReplicas Numbers=SerialNumbers Pending=PendingChange Pointer=RevisionPointer "
        "Record.is_of=describes_active_revision Window=RestartPolicy decode_fresh=decode_heartbeat "
        "with_recovered=extend_recovered_serials"
    ),
    "coordinator.propagation.protocol.orders": "Number=CommandSequenceNumber Orders=OrderVerifier",
    "coordinator.propagation.protocol.port_messages": "Asked=PortCheck Held=PortCheckResult Place=UnavailablePort",
    "coordinator.propagation.protocol.restarts": (
        "applying=applies_to_switch awaits_offline=awaits_offline_replicas combined=combine_conditions "
        "is_postponed=is_postponed_by_program overdue=overdue_conditions passes=overrides_halt "
        "period=maintenance_window_text selected=selected_servers selecting=with_servers"
    ),
    "coordinator.propagation.protocol.split_acks": (
        "is_healthy=reports_no_problem joined=join rows=expand_groups_to_rows states=rebuild_group_acks "
        "whole=with_full_acks"
    ),
    "coordinator.propagation.protocol.versions": (
        "addressed=frames_by_protocol agreed=negotiate refusal=incompatibility_reason "
        "requests_accepted=concurrent_request_limit restates=needs_ack_translation "
        "since=first_protocol_with spoken=translate_frame stated=translate_ack"
    ),
    "coordinator.propagation.protocol.wire": (
        "ack_of=decode_ack_frame acks_in=split_ack_frames alone=single_payload "
        "shared_of=decode_shared_ack_part"
    ),
    "coordinator.propagation.restart_gate": (
        "Budget=DisruptionBudget DisruptionBudget.spend=record_allowed_restart Go=RestartAllowed "
        "named=format_replicas"
    ),
    "coordinator.propagation.role_states": "has_arrived=has_finished_starting not_ready=unready_roles of=from_ack",
    "coordinator.propagation.roll_call": "RollCall=SiteInventoryCollector SiteInventoryCollector.is_busy=is_transferring",
    "coordinator.propagation.server_facts": "Asked=TargetServer Facts.note_stop=keep_ack_before_shutdown Seen=StoredState",
    "coordinator.propagation.signed_revision": "verified=verify_offer",
    "coordinator.propagation.site_reader": "unreadable=check_readable",
    "coordinator.propagation.stopwatch": (
        "Asked=TraceRequest Machine.intake=verifier Stopwatch.offered=record_offer "
        "Stopwatch.ready=record_ready Stopwatch.stored=record_stored Stopwatch.took=timings "
        "Timed=TimedMachine Took=Timings"
    ),
    "coordinator.propagation.store_signs": (
        "Signs=TermHeartbeats TermHeartbeats.raws=signed_heartbeats TermHeartbeats.recall=load "
        "TermHeartbeats.shown=verify_and_record TermHeartbeats.take=record"
    ),
    "coordinator.propagation.sync_states": "Sync=ServerSyncState",
    "coordinator.propagation.transfer.chunks": (
        "ChunkQueue.drained=on_drained ChunkQueue.gone=on_disconnect ChunkQueue.pulled=on_pull "
        "Pieces=ChunkQueue"
    ),
    "coordinator.propagation.transfer.encoding": (
        "Assembly.came=received_form BodyCache.keep=retain BodyCache.learn=cache_encoding "
        "BodyCache.put_together=assemble"
    ),
    "coordinator.propagation.transfer.prefix_digest": "walk=hash_incrementally",
    "coordinator.pydantic_params": "read=convert_to_model",
    "coordinator.runtime.authority_keys": "newest=load_newest pin=refresh_pinned_keys rotated=start_rotation",
    "coordinator.runtime.credentials": "LOOK_S=POLL_INTERVAL_S Papers=Credentials follow=watch pass_on=update_client_credentials",
    "coordinator.runtime.former_addresses": "of=from_document",
    "coordinator.runtime.leader_seen": (
        "LastLeaderTime.free=record_lease_free LastLeaderTime.held=record_lease_held "
        "LastLeaderTime.serving=record_leading OfficeSeen=LastLeaderTime"
    ),
    "coordinator.runtime.local_rollback": "Undone=RollbackResult",
    "coordinator.runtime.relay.relay_artifacts": "AtRelay=RelayArtifacts RelayArtifacts.depot=artifact_cache",
    "coordinator.runtime.relay.relay_etcd": "RelayEtcd.trouble=problem",
    "coordinator.runtime.relay.relay_keys": "RelayKeys.trouble=problem",
    "coordinator.runtime.relay.state_machine": (
        "Relay.ask=request_coordinator Relay.ask_server=request_server Relay.follow=set_parents "
        "Relay.imported=forward_imported Relay.intake=verifier"
    ),
    "coordinator.runtime.roles.artifact_services": (
        "AtCoordinator=CoordinatorArtifacts CoordinatorArtifacts.depot=artifact_cache "
        "CoordinatorArtifacts.keep=run_sync_loop"
    ),
    "coordinator.runtime.roles.etcd_listener": "Closing=Closable preload=import_in_advance",
    "coordinator.runtime.roles.etcd_relay": "Active=LeaderLocator Relay=LeaderProxy served=etcd_endpoints",
    "coordinator.runtime.roles.mic": "LOOK_S=POLL_INTERVAL_S MOVES_LOOK_S=MOVES_READ_TIMEOUT_S",
    "coordinator.runtime.roles.mic_addresses": "MicAddresses.configured=update_from_document MicAddresses.include=ensure_known",
    "coordinator.runtime.roles.own_certificate": "OwnCertificate.choose=select_for_host OwnCertificate.look=reload OwnCertificate.until=expires_at",
    "coordinator.runtime.roles.store_move": (
        "StoreMove.alone=lock_directory StoreMove.end_group=seal_group StoreMove.follow=adopt_late_member "
        "StoreMove.is_late=has_missed_move StoreMove.last_document=interim_publisher "
        "StoreMove.make=create_member StoreMove.opened=register_store StoreMove.over=mark_complete "
        "StoreMove.place=install_member StoreMove.stays=is_in_next_group StoreMove.tidy=remove_old_group "
        "StoreMove.waits_for=members_still_copying"
    ),
    "coordinator.runtime.roles.ws": "LOOK_S=RENEWAL_CHECK_S",
    "coordinator.runtime.roles.ws_certificate": (
        "CertKeyPair.fresh=is_in_first_half_of_life CertKeyPair.holds=is_valid_at "
        "CertKeyPair.span=validity Certificate=CertificateManager CertificateManager.due=needs_renewal "
        "CertificateManager.here=issue_locally CertificateManager.kept=load_saved Pair=CertKeyPair "
        "accepted=accepted_document"
    ),
    "coordinator.runtime.server_commands.bootstrap": (
        "First=FirstServerOptions Made=BootstrapResult check_address=check_address_and_ports "
        "checked=validate_document"
    ),
    "coordinator.runtime.server_commands.key_backup": "restore_by=restore_trying_passphrases",
    "coordinator.runtime.server_commands.recovery_options": "confirmed=confirm_recovery listen=listen_option say=print_progress",
    "coordinator.runtime.server_commands.rollback_local": "LOOK_S=POLL_INTERVAL_S Level=WaitLevel",
    "coordinator.runtime.server_state": (
        "Home=ServerState ServerState.ground=driver_env ServerState.me=subscriber_identity "
        "Untouched=ReadOnlyDisk check=check_readable coordinators=coordinator_addresses "
        "farewell=disconnect_children find=load_for_role refused=to_role_error shelf_of=body_cache_with"
    ),
    "coordinator.runtime.store.artifact_copy": "ArtifactCopy.expect=set_expected ArtifactCopy.trouble=problem LOOK_S=POLL_INTERVAL_S",
    "coordinator.runtime.store.control_socket": "Answer=ControlResponse Ask=ControlRequest Served=Handlers ask=send_request",
    "coordinator.runtime.store.copies": (
        "Artifacts=ArtifactList Copies=CopyServer CopyServer.answer_knocks=accept_probes "
        "CopyServer.cut=disconnect_all CopyServer.deaf=stop_probe_listener CopyServer.taking=progress_of "
        "CopySource.moved=wait_for_change External=EtcdStoreNotice Gives=CopySource "
        "HEARD_S=REPORT_MAX_AGE_S Late=LateJoin Refused=CopyRefused Said=CopyProgress "
        "Taking=ReceivedProgress refusal=denial_reason"
    ),
    "coordinator.runtime.store.engine": (
        "Settings=EtcdSettingsFile load=load_etcd_settings save=save_etcd_settings wanted=access_from_options"
    ),
    "coordinator.runtime.store.etcd": (
        "EtcdAt=EtcdCommands begin=replace_store check_ours=check_prefix_owner done=run_with_store "
        "find=store_commands_for share=set_coordinators stored=read_state"
    ),
    "coordinator.runtime.store.files": "Image=MemberImage held=lock_directory",
    "coordinator.runtime.store.fleet_query": (
        "Place=QueryTarget QueryTarget.title=label Told=QueryResult announced=progress_message "
        "ask=query_servers"
    ),
    "coordinator.runtime.store.handover": (
        "HandOver=HandoverContent LOOK_S=POLL_INTERVAL_S StoreEnv.next=staging_directory "
        "begin=stage_member keep_authority=save_authority placed=has_mic_role "
        "serve=serve_until_role_assigned servers_of=resolve_server_ids"
    ),
    "coordinator.runtime.store.inspect": "StoreAt=StoreCommands find=store_commands_for inspected=report_lines make_room=prepare_new_file",
    "coordinator.runtime.store.listening": "listen=collect_site_reports",
    "coordinator.runtime.store.member_setup": (
        "LOOK_S=POLL_INTERVAL_S finish=finish_interrupted_handover group_of=group_settings "
        "next_to=staging_directory rename=rename_durably"
    ),
    "coordinator.runtime.store.next_group": (
        "Ended=SealedGroup SealedGroup.moved=wait_for_change alone=lock_directory "
        "before=load_previous_group begin_late=stage_late_member create=create_and_install_member "
        "forget=remove_previous_group is_late=has_staged_replacement late=late_member_directory "
        "make=stage_member place=install_member place_late=install_late_member placed=has_mic_role "
        "seat_of=member_on_server"
    ),
    "coordinator.runtime.store.receive": "LOOK_S=POLL_INTERVAL_S Order=CopyOrder Receiving=StoreReceiver SAID=PROBLEM_FILE",
    "coordinator.runtime.store.recovery": (
        "ConfigSource.order=sort_key Found=SearchResult Listening=ListenOptions Running=RunningConfig "
        "SearchResult.choosing=with_revision SearchResult.is_moved=has_new_address "
        "SearchResult.missing=missing_admissions SearchResult.newest=newest_target "
        "SearchResult.recovered=recovered_serials Source=ConfigSource Stored=StoredState "
        "history_revision=history_revisions look=find_newest_config"
    ),
    "coordinator.runtime.store.shared_level": (
        "LOOK_S=POLL_INTERVAL_S UpgradeTimer.over=is_due Wait=UpgradeTimer "
        "behind=servers_blocking_upgrade keep_raising=run_upgrade_loop raise_now=raise_level_if_unblocked"
    ),
    "coordinator.runtime.store.snapshots": "keep_saving=save_periodically",
    "coordinator.store.backends.etcd.access": "check=validate_credentials",
    "coordinator.store.backends.etcd.administration": (
        "Found=GuardRecord LOOKS=KEYS_PER_READ Opened=StoreHandle StoreHandle.of=from_guard "
        "Whole=BulkStore begin=claim_prefix copied=copy_items find=read_guard in_force=decode_guard "
        "opened=open_handle put_in_force=activate_root session_made=create_session_request "
        "state=state_from_scan tidy=delete_unused_chunks"
    ),
    "coordinator.store.backends.etcd.broken_connections": "cause=diagnose told_by_tls=explain_tls_failure",
    "coordinator.store.backends.etcd.gateway": "DoneBeforeError=AlreadyAppliedError Gateway.local=call_member Sending=RetryMode",
    "coordinator.store.backends.etcd.history_marks": (
        "Mark=WriteCounter Marks=WriteCounterTracker WriteCounter.after=incremented_by "
        "WriteCounter.lacks=is_missing WriteCounterTracker.lost=has_lost_writes"
    ),
    "coordinator.store.backends.etcd.keys": (
        "KeyLayout.data=to_etcd_key KeyLayout.end=range_end KeyLayout.holders=chunk_users_key "
        "KeyLayout.holding=chunk_users_prefix KeyLayout.key=to_store_key KeyLayout.large=chunks_prefix "
        "KeyLayout.mark=counter_key KeyLayout.piece=chunk_key KeyLayout.request=request_key "
        "KeyLayout.requests=requests_prefix KeyLayout.session=session_key "
        "KeyLayout.sessions=sessions_prefix Root=KeyLayout everything=cluster_key_range "
        "format_of=format_version_for_level guard=guard_key"
    ),
    "coordinator.store.backends.etcd.large_values": (
        "Parted=ChunkedTxn Reference=ChunkReference opened=decode_value part=move_large_values_to_chunks "
        "sealed=encode_value"
    ),
    "coordinator.store.backends.etcd.leases": "check=check_guard empty=delete_attached_keys",
    "coordinator.store.backends.etcd.members": (
        "BrokenOffError=ConnectionClosedError Member.looking=probe_lock Members.ask=request "
        "Members.failed=mark_failed Members.look=probe Members.now=current"
    ),
    "coordinator.store.backends.etcd.messages": (
        "Answer=HeaderResponse Deleted=DeleteResponse Done=OperationResponse "
        "ErrorResponse.number=grpc_status Kept=KeepAliveResponse Leased=LeaseTtlResponse "
        "Refusal=ErrorResponse StreamRefusal=StreamError Watched=WatchResponse "
        "watch_line=decode_watch_line"
    ),
    "coordinator.store.backends.etcd.reads": (
        "Reader.item=to_key_value Reader.items=to_key_values Reader.of_prefix=prefix_query Wanted=RangeQuery"
    ),
    "coordinator.store.backends.etcd.refusals": "Fate=ErrorOutcome Refused=Classification error=to_error judge=classify",
    "coordinator.store.backends.etcd.store": (
        "EtcdStore.connected=ensure_connected EtcdStore.forget=unregister_watch "
        "EtcdStore.take_place=replace_content Held=HeldLock"
    ),
    "coordinator.store.backends.etcd.transactions": (
        "OtherGuardError=GuardChangedError Ours=DataLocation compared=compare_clause "
        "deleted=delete_request encoded=encode item=to_key_value known=handle_skipped_txn "
        "nested=fit_by_nesting outcome=decode_outcome outermost=fit_into_outer_txn put=put_request "
        "ranged=range_request settled=encode_request_number"
    ),
    "coordinator.store.backends.etcd.watcher": "LOOK_S=POLL_INTERVAL_S Owner.connected=ensure_connected Owner.forget=unregister_watch",
    "coordinator.store.backends.memory": "MemoryStore.empty=is_empty",
    "coordinator.store.backends.raft.catching_up": (
        "TOLD=ALARM begin_anew=recreate_member keep=update_marker mark=write_marker marked=is_marked "
        "owed=lost_log_end unmark=remove_marker until_kept=retry_while_exhausted "
        "until_whole=wait_until_caught_up"
    ),
    "coordinator.store.backends.raft.client_calls": (
        "AloneCalls=SingleMemberCalls Calls.carry=execute DOUBT_S=UNKNOWN_OUTCOME_S "
        "GroupCalls.carry=execute SingleMemberCalls.carry=execute"
    ),
    "coordinator.store.backends.raft.commit_notes": "CommitIndexSchedule.plan=schedule CommitIndexSchedule.take=take_index Notes=CommitIndexSchedule",
    "coordinator.store.backends.raft.copying": (
        "Begin=BeginState CopyReceiver.take=apply_frame CopySender.end=last_sent "
        "CopySender.next=next_frame Giver=CopySender Have=CopyPosition Part=StateChunk "
        "Source.holds=can_resume_from Taker=CopyReceiver first=initial_snapshot"
    ),
    "coordinator.store.backends.raft.core": (
        "Core.claim=log_summary Core.gives_up=would_discard_committed Core.heir=pick_transferee "
        "Core.lacks=is_missing Core.outvoted=is_isolated Core.standing=raft_state "
        "Core.without_room=is_quorum_disk_full Standing=RaftState"
    ),
    "coordinator.store.backends.raft.disk.compaction": (
        "Compactor.busy=is_busy Compactor.keep=save_chunk Compactor.keep_before=save_for_downgrade "
        "Compactor.piece=read_chunk Compactor.take=take_snapshot Compactor.undisturbed=run_exclusive "
        "Keeper=Compactor"
    ),
    "coordinator.store.backends.raft.disk.files": (
        "Appender.clear=zero_from Appender.cut=truncate Appender.reserved=reserved_bytes "
        "DiskAppender.clear=zero_from DiskAppender.cut=truncate DiskAppender.reserved=reserved_bytes "
        "forget=remove_if_exists"
    ),
    "coordinator.store.backends.raft.disk.journal": (
        "Journal.note=write_commit_index Journal.replace=record_snapshot Journal.roll=start_new_file "
        "Journal.room=has_space Journal.spare=has_space_with_margin Recovered=JournalContent "
        "identity=read_identity"
    ),
    "coordinator.store.backends.raft.disk.records": "Found=DecodedRecord OFFICE=HARD_STATE damage=find_damage framed=encode_parts",
    "coordinator.store.backends.raft.disk.recovery": (
        "Opened=OpenedMember begin=create_member begin_from=create_from_snapshot join=log_after_snapshot "
        "load=load_snapshot resume=open_member"
    ),
    "coordinator.store.backends.raft.disk.snapshot": (
        "Loaded=LoadedSnapshot end_of=last_position keep=save_for_downgrade name_of=file_name "
        "newest=newest_name"
    ),
    "coordinator.store.backends.raft.disk.transfer": (
        "Incoming=SnapshotReceiver Outgoing=SnapshotSender SnapshotReceiver.keep=save_chunk "
        "SnapshotSender.piece=read_chunk drop=remove_partial finish=rename_received_snapshot"
    ),
    "coordinator.store.backends.raft.feature_levels": (
        "Levels.common=common_level Levels.due=due_upgrade Levels.rises_at=next_upgrade_at "
        "Levels.understands=record_level"
    ),
    "coordinator.store.backends.raft.forwarding": (
        "Forwarder.carry=execute Forwarder.claim=log_summary Forwarder.claimed=on_log_summary "
        "Forwarder.doubt=fail_in_flight Forwarder.led_anew=on_leader_changed "
        "Forwarder.linked=on_connected Forwarder.received=on_frame Forwarder.silence=read_timeout_error "
        "Forwarder.understands=record_level Forwarder.unlinked=on_disconnected Forwarding=Forwarder"
    ),
    "coordinator.store.backends.raft.leadership": (
        "LeaderState.announce=announce_commit LeaderState.appended=on_append_response "
        "LeaderState.ask=start_read_barrier LeaderState.claimed=on_log_summary "
        "LeaderState.confirmed=complete_read_barriers LeaderState.heir=pick_transferee "
        "LeaderState.installed=on_install_response LeaderState.lost=restart_replication "
        "LeaderState.parted=record_conflict LeaderState.persisted=on_persisted "
        "LeaderState.retire=decline_read_barriers LeaderState.roomier=pick_member_with_space "
        "LeaderState.wanted=compaction_limit LeaderState.without_room=is_quorum_disk_full "
        "Leading=LeaderState Mode=ReplicationMode Progress.note=disk_note UNDER_WAY=MAX_IN_FLIGHT"
    ),
    "coordinator.store.backends.raft.level_raising": (
        "LevelUpgrader.changed=allow_retry LevelUpgrader.consider=advance "
        "LevelUpgrader.now=prepare_upgrade Raising=LevelUpgrader"
    ),
    "coordinator.store.backends.raft.listener": "Accepting=Listener",
    "coordinator.store.backends.raft.liveness": "Liveness.heard=record_contact",
    "coordinator.store.backends.raft.log": (
        "Log.before=compaction_index Log.cut=truncate_from Log.recall=restore_term_starts "
        "Log.terms=term_starts term_in=term_at_index"
    ),
    "coordinator.store.backends.raft.lost_commits": "group=group_id missing=find_missing point=commit_point refusal=recovery_error",
    "coordinator.store.backends.raft.machine": (
        "Machine=StateMachine StateMachine.due=due_lease_expiries StateMachine.moved=wait_for_change "
        "StateMachine.rise=due_upgrade StateMachine.tell_moved=notify_change "
        "StateMachine.took_office=on_leader_changed"
    ),
    "coordinator.store.backends.raft.member": (
        "Member.applied=applied_index Member.applied_to=wait_applied Member.catching_up=record_catch_up "
        "Member.check=check_available Member.claimed=on_log_summary Member.give=enqueue_input "
        "Member.hand_to=transfer_leadership Member.header=snapshot_header Member.heard=record_contact "
        "Member.keeper=compactor Member.understands=record_level"
    ),
    "coordinator.store.backends.raft.messages": (
        "Answer=ReadIndexResponse Append=AppendEntries Appended=AppendResponse Ask=ReadIndexRequest "
        "Claim=LogSummary Claimed=LogSummaryReceived Forwarded=ForwardResponse Install=InstallSnapshot "
        "Installed=InstallResponse KeepPiece=SaveChunk Office=LeaderChanged Outdated=LostEntriesNotice "
        "Readable=ReadReady Replaced=SnapshotInstalled SendPiece=SendChunk Space=DiskSpaceChanged "
        "Vote=VoteRequest Voted=VoteResponse"
    ),
    "coordinator.store.backends.raft.peer_connection": "Host.ended=on_closed Host.greeted=on_greeting Host.received=on_frame Incoming=IncomingConnection",
    "coordinator.store.backends.raft.pending": (
        "InDoubtError=OutcomeUnknownError OvertakenError=OverwrittenError Pending=PendingCalls "
        "PendingCalls.accepted=on_accepted PendingCalls.applied=on_applied "
        "PendingCalls.ask=add_read_barrier PendingCalls.declined=on_declined "
        "PendingCalls.doubt=fail_in_flight PendingCalls.end=fail_all "
        "PendingCalls.forget=remove_read_barrier PendingCalls.propose=add_proposal "
        "PendingCalls.readable=on_read_ready PendingCalls.skipped=fail_up_to refuse=fail_future"
    ),
    "coordinator.store.backends.raft.proposal_queue": (
        "Intake=ProposalQueue ProposalQueue.batch=take_batch ProposalQueue.end=fail_all "
        "ProposalQueue.full=is_full"
    ),
    "coordinator.store.backends.raft.room": (
        "DiskSpace.admitted=admit_proposals DiskSpace.ask=reserve DiskSpace.asks=needs_reservation "
        "DiskSpace.fitting=filter_inputs DiskSpace.refusal=error_if_no_space "
        "DiskSpace.silence=read_timeout_error LOOK_S=RETRY_INTERVAL_S Room=DiskSpace"
    ),
    "coordinator.store.backends.raft.store": (
        "RaftStore.empty=is_empty RaftStore.group=member_ids RaftStore.moved=wait_for_change "
        "RaftStore.sealed=next_members"
    ),
    "coordinator.store.backends.raft.transport": (
        "Events.claim=log_summary Events.claimed=on_log_summary Events.linked=on_connected "
        "Events.received=on_frame Events.understands=record_level Events.unlinked=on_disconnected "
        "Group=GroupSettings LOOK_S=CERT_CHECK_INTERVAL_S Outgoing=SendQueue SendQueue.cut=close "
        "Transport.ended=on_closed Transport.greeted=on_greeting Transport.reaches=is_connected "
        "Transport.received=on_frame"
    ),
    "coordinator.store.backends.replica": "Replica.closed=is_closed Replica.forget=remove_watch refusal=rejection_error",
    "coordinator.store.backends.silence": "bound=set_dead_peer_timeout",
    "coordinator.store.commands": (
        "absent=compare_absent committed=decode_committed level=required_level risen=already_highest_error"
    ),
    "coordinator.store.history": "History.floor=oldest_readable History.oldest=oldest_complete History.since=changes_since",
    "coordinator.store.leases": "LeaseClock.applied=on_applied LeaseClock.due=due_expiries",
    "coordinator.store.membership": "Seat=MemberId seat=parse_member seats=parse_members wanted=parse_addresses",
    "coordinator.store.mvcc": "holds=evaluate_compare",
    "coordinator.store.port": "Point=CommitPoint",
    "coordinator.store.revision_jump": "beyond=safe_revision jumped=apply_jump",
    "coordinator.store.watch": "Hub=WatchHub Wanted=ScanQuery Watcher.take=take_batch Watcher.waiting=has_pending",
    "coordinator.support.backlog": "families=metric_families total=combine_backlogs",
    "coordinator.support.bundle_file": "blocks=read_part_blocks parts_of=verify_and_list_parts",
    "coordinator.support.conditions": "of_site=combine_for_site of_state=from_state",
    "coordinator.support.decoding": "NotTextError.wanted=expected_encoding composed=normalize_nfc words=open_enum",
    "coordinator.support.disk_thread": "Worker.begin=submit",
    "coordinator.support.endpoints": "shown=redact_url",
    "coordinator.support.exec_messages": "Piece=OutputChunk Written=InputStatus",
    "coordinator.support.format_number": "check=check_supported of=read_version",
    "coordinator.support.group_states": "rank=sort_key",
    "coordinator.support.http_proxy": "Proxy.tunnel=open_tunnel target=format_target",
    "coordinator.support.job_messages": "Result.finished=is_finished shortened=shorten_parameters",
    "coordinator.support.machine_facts": "families=metric_families",
    "coordinator.support.masking": "Masker.split=mask_chunk of=masker_for_log",
    "coordinator.support.measurements": "Counts=ServerMetrics Family.usable=is_valid labelled=labelled_values values=single_label_metric",
    "coordinator.support.name_lists": "admits=passes_filter empty=empty_selector_error joined=join_values",
    "coordinator.support.new_file": "created=create published=create_atomically",
    "coordinator.support.pacing": "Uplink=SharedUplinkSchedule",
    "coordinator.support.rate_limit": "Bucket.regain=refill Buckets.admits=try_acquire Buckets.look=peek Pace=RateLimit",
    "coordinator.support.redaction": (
        "masked=mask_line names_secret=is_secret_name stack=format_safe_traceback "
        "without_secrets=redact_tokens"
    ),
    "coordinator.support.role_copies": "is_copy=is_qualified_name",
    "coordinator.support.states": "counted=format_counts",
    "coordinator.support.syscalls": "enter_new_network=enter_new_network_namespace fix_allocation_thresholds=set_malloc_thresholds",
    "coordinator.support.tcp": "Accepting=Acceptor peeked=peek race=race_connections waited_s=idle_s",
    "coordinator.support.trace_context": "of_rollout=rollout_header read=parse_traceparent span=derive_span_id",
    "coordinator.support.units": "newer_spellings=unsupported_spellings seconds=parse_duration_s written_size=format_size",
    "coordinator.support.wording": "servers_ready=format_servers_ready",
    "coordinator.trust.authority": (
        "Authority.first_trust=initial_trust_bundle Bundle=EnrollmentBundle bundle=encode_bundle "
        "enrolled=create_identity issue=issue_server_certificate issue_program=issue_token_certificate "
        "program_mark=token_certificate_hmac unbundle=decode_bundle"
    ),
    "coordinator.trust.certificate_renewal": "Renewed=RenewalResponse Wanted=VerifiedRequest read=verify_request",
    "coordinator.trust.certificates": (
        "Span=Validity authority_id=ca_key_identifier belonging=verify_identity is_of=is_signed_by "
        "issued_after=earliest_issue_time named=server_identity of_program=issue_token_certificate "
        "of_server=issue_server of_web=issue_https program=program_identity root=create_root "
        "succeeded=cross_sign"
    ),
    "coordinator.trust.connection_limit": (
        "Crowd=PendingConnections PendingConnections.enter=register PendingConnections.leave=unregister "
        "PendingConnections.push_out=evict_one hang_up=shut_down of_one=client_key"
    ),
    "coordinator.trust.join_lines": (
        "Line=JoinToken issued=issue_token pin=ca_fingerprint same=proofs_equal says_leave=is_valid_leave "
        "secret=derive_secret signed_leave=sign_leave vouched=verify_server"
    ),
    "coordinator.trust.passphrases": "check=check_length former=legacy_variants sealed=encrypt unsealed=decrypt",
    "coordinator.trust.passwords": "checked=validate hashed=hash_password usable=is_usable_hash",
    "coordinator.trust.peers": "ProgramIdentity=TokenCertIdentity",
    "coordinator.trust.sealing": "opened=decrypt sealed=encrypt",
    "coordinator.trust.secret_transfer": (
        "Download.take=handle_response Piece=SecretChunk Wanted=SecretQuery read=verify_request "
        "respond=encrypt_chunk"
    ),
    "coordinator.trust.signing": (
        "Keyring.proved=verify_envelope Keyring.renewed=verify_update "
        "Keyring.trusting=from_trusted_bundle Signer.unendorsed=unendorsed_key opened=decode_envelope "
        "root_id=ca_short_id unverified=decode_unverified"
    ),
    "coordinator.trust.tls": (
        "door_context=join_server_context identified=identity_from_der identified_pem=identity_from_pem "
        "stranger_context=join_client_context"
    ),
    "coordinator.trust.tokens": "identifier=public_id",
    "nodeagent.basedrole.events": (
        "Acked=AckReady Awaiting=MissingDownloadsChanged DesiredRole.identity=state_name "
        "DesiredRole.place=restart_triggering_fields GivenUp=CrashLoop Recalled=LastGoodLoaded "
        "Remember=SaveLastGood Reported=HealthReported Tell=NotifyConfigured WantedRole=DesiredRole"
    ),
    "nodeagent.basedrole.fallback": "updated=with_references",
    "nodeagent.basedrole.follower": (
        "Follower.follow=set_active_instances Follower.intake=verifier MayRestart=RestartQuery "
        "wanted_roles=desired_roles"
    ),
    "nodeagent.basedrole.host": (
        "Host.dependents=start_order_dependencies Host.draining=draining_roles Host.take=configure "
        "LOOK_EVERY_S=HEALTH_POLL_S"
    ),
    "nodeagent.basedrole.role_runner": "Lane=RoleRunner Life=RoleInstance RoleRunner.look=poll_health Surroundings=SharedServices",
    "nodeagent.basedrole.role_state": (
        "RoleMachine.gone=is_gone RoleMachine.supplied=set_missing_downloads RoleMachine.want=set_desired "
        "RoleMachine.wanted=desired Slot=RoleMachine Verdict=Rejection"
    ),
    "nodeagent.basedrole.start_gate": (
        "LONGEST_LOOK_S=MAX_POLL_INTERVAL_S LOOK_S=POLL_INTERVAL_S awaiting=blocked_roles "
        "look_s=poll_interval_s"
    ),
    "nodeagent.main.check_machine": "Asked=CheckOptions Row=CheckResult look=run_checks",
    "nodeagent.main.clean": (
        "clean=delete_removed_role_data describe=format_size kept=data_directories running=running_roles "
        "table=format_leftover_table"
    ),
    "nodeagent.main.control_client": "LOOK_S=POLL_INTERVAL_S ask=request_with_code wait_for_end=wait_for_exit",
    "nodeagent.main.disk_space": "cause=exhaustion_cause full=is_disk_full_error missing=no_space_error wanted=translate_full_disk",
    "nodeagent.main.install_service": (
        "Machine=Systemd Systemd.says=query Wanted=InstallOptions program=command_path "
        "served_directories=server_directories_by_unit shuts_down=is_shutting_down"
    ),
    "nodeagent.main.join_client": (
        "JoinConnection.ask=send_request JoinConnection.place=endpoint "
        "JoinConnection.vouched=verify_server Knock=JoinConnection Place=ServerAddress "
        "place=parse_address"
    ),
    "nodeagent.main.join_server": "Joined=JoinResult Means=Dependencies Wanted=JoinOptions",
    "nodeagent.main.leave_system": (
        "LOOK_S=POLL_INTERVAL_S begun=saved_response check_not_begun=check_no_unfinished_leave "
        "kept=remaining_paths rehearsed=dry_run remove=remove_path"
    ),
    "nodeagent.main.preload": "LoadedCode=LoadedCodeSnapshot load=import_shared_code",
    "nodeagent.main.purge": "LOOK_S=POLL_INTERVAL_S carry_out=execute",
    "nodeagent.main.refresh_nodes": "LOOK_S=POLL_INTERVAL_S",
    "nodeagent.main.repair_identity": "mend=repair",
    "nodeagent.main.reserve": "fill=refill_if_space",
    "nodeagent.main.run_server": (
        "adopt_identity=create_from_identity_file look_at=save_parent_addresses place=load_agent_env "
        "use_proxy=save_proxy_setting"
    ),
    "nodeagent.main.service_manager": (
        "Manager.alive=notify_alive Manager.pause_s=watchdog_interval_s Manager.present=is_present "
        "Manager.ready=notify_ready Manager.stopping=notify_stopping"
    ),
    "nodeagent.main.stop_server": "LOOK_S=POLL_INTERVAL_S",
    "nodeagent.main.systemd_unit": (
        "is_programs_text=is_companion_unit_text programs_text=render_programs_unit "
        "server_of=server_directory text=render"
    ),
    "nodeagent.roles.command_warnings": "found=for_program of_command=for_command of_environment=for_environment",
    "nodeagent.roles.greeter_params": "hot=can_reload newer=unsupported_params",
    "nodeagent.roles.jobs.following": "obstacle=reason_not_to_run until_demoted=wait_until_demoted",
    "nodeagent.roles.jobs.params": "doubts=find_warnings hot=can_reload",
    "nodeagent.roles.jobs.planner": "Planner.note=update_run",
    "nodeagent.roles.jobs.schedule": "doubts=find_warnings",
    "nodeagent.roles.placeholders": (
        "fill=substitute fill_named=substitute_named mistyped=suggest_for_typo named=names_of_kind "
        "near=suggest unknown=find_unknown"
    ),
    "nodeagent.roles.ports": "elsewhere=other_listening_address refusal=listen_error",
    "nodeagent.roles.probe_params": "Ready.repeats=is_repeatable",
    "nodeagent.roles.process_params": (
        "changed=changed_names doubts=find_warnings hot=can_reload newer=unsupported_params "
        "patience_s=ready_timeout_s stateful=is_stateful"
    ),
    "nodeagent.roles.programs.activity": (
        "Activity=ModeController Hands=ProgramControl LOOK_S=POLL_INTERVAL_S "
        "ModeController.check_data=check_data_before_start ModeController.end=stop_following_grants "
        "ModeController.ended=on_stopped ModeController.exited=on_exited "
        "ModeController.first=enter_initial_mode ModeController.hangs=on_hung "
        "ModeController.inspect=detect_data_regression ModeController.present=current_mode "
        "ModeController.spawned=on_spawned ModeController.start_failed=on_start_failed "
        "ModeController.synced=is_synced REST_LOOKS=SETTLED_POLL_FACTOR "
        "STANDBY_SETBACK_S=STANDBY_REGRESSION_S report_blocked=report_start_failure"
    ),
    "nodeagent.roles.programs.captured": "Outcome.good=is_success outcome=build_outcome read=read_output_tail",
    "nodeagent.roles.programs.data_watch": (
        "DataRegressionDetector.accept=reset_baseline DataRegressionDetector.setback_s=regression_s "
        "DataWatch=DataRegressionDetector Note=NewestFile"
    ),
    "nodeagent.roles.programs.executables": "Planned=PlannedFile",
    "nodeagent.roles.programs.file_check": "judge=validate_files rehearse=dry_run",
    "nodeagent.roles.programs.finished": "forget=clear_done keep=mark_done",
    "nodeagent.roles.programs.interpreters": "begin=read_head check=check_script_runnable",
    "nodeagent.roles.programs.mode_tracker": (
        "Duty=ModeTracker ModeTracker.crash=record_crash ModeTracker.recovered=record_recovery "
        "ModeTracker.stop_at_s=latest_stop_start_s ModeTracker.take=set_grant "
        "ModeTracker.wanted=desired_mode Part=InstanceMode Replication=SyncCheckTracker "
        "SyncCheckTracker.checked=record_check"
    ),
    "nodeagent.roles.programs.probe_starter": "Probes=ProbeRunner",
    "nodeagent.roles.programs.program": (
        "Program.hand_over=chown Program.owns_state=can_write_state_directory "
        "Program.share_files=make_files_reachable Program.texts=file_specs"
    ),
    "nodeagent.roles.programs.program_files": "Files.changed=changed_names Files.fill=fill_scratch Files.trial=scratch_directory Text=FileSpec",
    "nodeagent.roles.programs.resource_limits": "data_bytes=data_rlimit_bytes",
    "nodeagent.roles.programs.run_record": "Record=RunRecorder SAID_LINES=OUTPUT_LINES unasked=classify_unrequested",
    "nodeagent.roles.programs.secret_files": (
        "SecretFiles.changed=changed_names SecretFiles.fill=fill_scratch SecretFiles.trial=scratch_directory"
    ),
    "nodeagent.roles.programs.startup": "write_refusal=write_failure_error",
    "nodeagent.roles.secret_params": "encodings=placeholder_values",
    "nodeagent.servershell.acks": "Verdict=AckContent refused=rejection_ack remark=server_warning",
    "nodeagent.servershell.certificate_renewal": "IDLE_LOOKS=IDLE_POLL_FACTOR LOOK_S=POLL_INTERVAL_S Renewer.ask_now=renew_now Renewing=Renewer",
    "nodeagent.servershell.checks.prepare_check": "Trouble=RoleProblem look=check_body troubles=find_problems unbindable=bind_problem",
    "nodeagent.servershell.checks.rehearsal": "Stage=CheckEnv troubles=find_problems",
    "nodeagent.servershell.core": (
        "Shell.ask=request_coordinator Shell.booted=set_boot Shell.crew=workers "
        "Shell.imported=on_imported Shell.intake=verifier Shell.placed=is_placed "
        "Shell.prepared=prepared_body Shell.read=decode_request Shell.shows=set_certificate_info "
        "Shell.takes=accept_objects"
    ),
    "nodeagent.servershell.downloads.imported_bundle": "Imported=ImportedBundle ImportedBundle.courier=bundle_forwarder",
    "nodeagent.servershell.downloads.releases": (
        "ArtifactDownloader.fetch_too=set_needed_versions ArtifactDownloader.of_prepared=check_prepared "
        "Releases=ArtifactDownloader"
    ),
    "nodeagent.servershell.downloads.secret_needs": "Needs=SecretFetchPlanner SecretFetchPlanner.failed=record_failure",
    "nodeagent.servershell.events": (
        "Begin=AdoptionFinished Decided=FailoverDecisionsReceived Due=JobDue Idle=JobsIdle "
        "Keep=SaveRunningRevision PeersAsked=PeersResponded RaiseBoot=RaiseBootCounter "
        "Refresh=RestartOutdatedWorkers Renew=RenewCertificate Rest=SuspendNodes "
        "Stocked=StoredItemsChanged TrialBegan=UnconfirmedStarted Upgrading=UpgradeProgressChanged "
        "Wake=WakeDormantWorker"
    ),
    "nodeagent.servershell.idle_jobs": "LOOK_S=POLL_INTERVAL_S",
    "nodeagent.servershell.local.local_keys": (
        "Keys.granted=granted_prefixes LocalKeys=PublishedKeysReplica "
        "PublishedKeysReplica.granted=granted_prefixes"
    ),
    "nodeagent.servershell.local.local_view": "Outlook=LocalView SeenRole=LocalRole line=encode_line of=build",
    "nodeagent.servershell.local.local_writes": "decoded=decode_value",
    "nodeagent.servershell.local.view_socket": "Asked=LocalRequest Look=ViewSource Refused=ErrorResponse Window=LocalViewServer",
    "nodeagent.servershell.monitoring.own_metrics": "Machine=ResourceUsage families=metric_families look=measure",
    "nodeagent.servershell.monitoring.status": "Papers=CertificateInfo of_node=node_status",
    "nodeagent.servershell.monitoring.timed": "Timed=TimedAgent",
    "nodeagent.servershell.outbox.log": "Log.after=backlog_after",
    "nodeagent.servershell.outbox.spool": "Spool.use=run_file_operation",
    "nodeagent.servershell.outbox.uplink": "Route.is_covered_by=keeps_receipt_valid Uplink.follow=set_route Uplink.waiting=pending_backlog",
    "nodeagent.servershell.placement": "nodes=desired_workers",
    "nodeagent.servershell.requests.exec_command": "Command.type=send_keystrokes as_user=exec_user_command_template",
    "nodeagent.servershell.requests.exec_file": "File=FileReadSession",
    "nodeagent.servershell.requests.exec_requests": (
        "AcceptedTerms=ExecPolicyReader ExecPolicyReader.running=running_role "
        "ExecRequests.ticket=issue_ticket Terms=ExecPolicy"
    ),
    "nodeagent.servershell.requests.exec_role": "Running=RunningRole setting=command_template",
    "nodeagent.servershell.requests.exec_upload": "Upload.ended=wait_ended expire=delete_abandoned",
    "nodeagent.servershell.requests.programs": "LOOK_S=POLL_INTERVAL_S Programs=ProgramRequests",
    "nodeagent.servershell.requests.store_orders": "SAID=PROBLEM_FILE StoreOrders.carry_out=execute StoreOrders.keep=supervise",
    "nodeagent.servershell.restarts.data_guard": "Guard.allows=allows_switch Guard.has_lost_patience=is_reminder_due",
    "nodeagent.servershell.restarts.deferral": (
        "Deferral=PendingRestart PendingRestart.answered=on_permit_response "
        "PendingRestart.asks_for_time=take_due_clock_reading PendingRestart.asks_peers=must_ask_peers "
        "PendingRestart.follow=set_schedule PendingRestart.next_question=next_program_to_ask "
        "PendingRestart.program_answered=on_program_response PendingRestart.read=check_conditions "
        "PendingRestart.remark=status_note PendingRestart.renews_permit=renew_expired_permit"
    ),
    "nodeagent.servershell.restarts.peer_replicas": "Report.of=state_for ask=query_replicas",
    "nodeagent.servershell.restarts.planning": "Switch.counting=document_for_counting",
    "nodeagent.servershell.restarts.postponement": (
        "Postponement.answered=record_response Postponement.next_question=next_role_to_ask "
        "Postponement.remark=status_note Postponement.start_again=reset_responses"
    ),
    "nodeagent.servershell.restarts.revert_timer": "RevertTimer.expires=poll_expired RevertTimer.follow=update Trial=RevertTimer",
    "nodeagent.servershell.restarts.running": (
        "RevisionTracker.awaited=waiting_revision RevisionTracker.conclude=start_if_allowed "
        "RevisionTracker.consider=due_revision RevisionTracker.lost=lost_document_message "
        "RevisionTracker.note_start=mark_restore_complete RevisionTracker.part=application_excerpt "
        "RevisionTracker.remark=status_note RevisionTracker.reverted=revert_message "
        "RevisionTracker.sibling=tracker_for_application RevisionTracker.to_keep=record_to_save "
        "RevisionTracker.trial=revert_timer RevisionTracker.wanted=desired_content "
        "Running=RevisionTracker"
    ),
    "nodeagent.servershell.restarts.scheduler": (
        "Reconsider=ChooseRevisionAgain RestartScheduler.answered=on_response "
        "RestartScheduler.check_line=check_contact RestartScheduler.check_time=check_restart_conditions "
        "RestartScheduler.open_window=override_window RestartScheduler.peers_answered=on_peer_reports "
        "RestartScheduler.stocked=on_stock_changed Scheduler=RestartScheduler"
    ),
    "nodeagent.servershell.routing": "Router.read=decode_request Router.received=on_frame",
    "nodeagent.servershell.shell": "Place=AgentEnv open_book=open_cache",
    "nodeagent.servershell.standbys.active_roles": (
        "Home=WorkerSummary Storage=DataSettings can_write=can_write_grants "
        "carry_out=apply_legacy_decisions follow=record_active homes=summarize_workers "
        "state=instance_state storage=data_settings withdraw=withdraw_grant write=write_grant"
    ),
    "nodeagent.servershell.standbys.votes": (
        "Stored=StoredVotes Votes.from_address=on_contact_reports "
        "Votes.from_coordinator=on_coordinator_reports "
        "Votes.from_older_coordinator=apply_legacy_decisions Votes.from_server=on_server_reports "
        "Votes.held=sets_with_local_holder Votes.invited=join_sets"
    ),
    "nodeagent.servershell.upgrades.compatibility_mode": (
        "CompatibilityMode.follow=update CompatibilityMode.sharing=roles_sharing_folder "
        "Mode=CompatibilityMode"
    ),
    "nodeagent.servershell.upgrades.installation": (
        "Installation.installed=installed_version Installation.tidy=clean_up "
        "SideBySide=SideBySideInstallation SideBySideInstallation.installed=installed_version "
        "SideBySideInstallation.tidy=clean_up is_launched=is_started_by_launcher"
    ),
    "nodeagent.servershell.upgrades.upgrade": (
        "Progress.wanted=desired_version Reach=Reachability TRIAL_S=PROBATION_S Trial=ProbationBaseline "
        "after_failure=clear_outdated_failure begin=begin_probation judged=evaluate_probation "
        "needs_refresh=should_restart_own_workers reported=adjust_ack turn_s=stagger_s "
        "unready=describe_unready"
    ),
    "nodeagent.servershell.workers.dormancy": (
        "Dormancy.disconnected=on_disconnected Dormancy.exited=on_exited Dormancy.follow=set_revision "
        "Dormancy.reported=on_report is_untroubled=is_healthy"
    ),
    "nodeagent.servershell.workers.node": (
        "Node.configured=on_configured Node.greeted=on_hello Node.heard=handle_outputs "
        "Node.linked=on_connected Node.look=check_responsive Node.older=is_legacy Node.reached=level_for "
        "Node.trouble=exit_problem Node.unlinked=on_disconnected"
    ),
    "nodeagent.servershell.workers.node_folder": "leave_links=create_downgrade_links take_along=migrate_legacy_data",
    "nodeagent.servershell.workers.node_refresh": "Refresh=RollingRestart RollingRestart.held=next_to_stop is_ours=has_only_builtin_roles",
    "nodeagent.servershell.workers.node_set": (
        "Crew=WorkerSet Steered=ReconcileResult WorkerSet.follow=set_revision "
        "WorkerSet.heard=handle_event WorkerSet.look=check_responsive WorkerSet.rest=set_suspended "
        "WorkerSet.steer=converge"
    ),
    "nodeagent.servershell.workers.worker_excerpts": "Excerpts.of_site=for_site Excerpts.of_worker=for_worker",
    "nodeagent.supervision.accounts": "hand_over=chown_directory open_path=make_traversable",
    "nodeagent.supervision.active_state": (
        "Followed=ActiveEntry Grant=ModeGrant note_followed=merge_active_instances path_in=cached_path "
        "write_followed=write_active_instances"
    ),
    "nodeagent.supervision.child_setup": "heed_signals=reset_ignored_signals permits=can_set_limits",
    "nodeagent.supervision.control_group": (
        "limit=set_limits members=member_pids obstacle=why_controller_unusable place=ensure "
        "programs_unit=programs_unit_name"
    ),
    "nodeagent.supervision.data_files": "is_filled=may_contain_data",
    "nodeagent.supervision.exits": (
        "ASKED=REQUESTED SAID_BYTES=OUTPUT_BYTES begun=with_start ended=with_exit of_status=split_status "
        "place=history_path"
    ),
    "nodeagent.supervision.instance_data": (
        "Data=InstanceData InstanceData.has_content=has_state_files Marked=MarkerFile "
        "read_stop=read_planned_stop write_stop=write_planned_stop"
    ),
    "nodeagent.supervision.job_folder": "Folder.listening=listen interrupted=mark_interrupted",
    "nodeagent.supervision.log_index": "IndexEntry.begins=is_run_start Piece=IndexEntry beside=index_path",
    "nodeagent.supervision.log_writer": "LOOK_MS=RENAME_CHECK_MS Writer.begin=begin_run Writer.said_bytes=output_bytes older=rotated_path",
    "nodeagent.supervision.machine": (
        "Frozen=Unresponsive Machine.wanted=desired Renewed=ParamsChanged Want=SetDesired Wanted=DesiredState"
    ),
    "nodeagent.supervision.machine_errors": "refusal=classify",
    "nodeagent.supervision.memory_directory": "find=ensure_secrets_directory make=create_unlistable remove=remove_role_secrets",
    "nodeagent.supervision.orphans": (
        "ask=signal_all end=kill_all find=find_processes mark=marker_variables record=record_main_process "
        "recorded=recorded_processes"
    ),
    "nodeagent.supervision.output": (
        "appended=open_append begin=begin_run catch_up=flush is_full=has_reached_size_limit "
        "last_words=latest_run_lines of_latest_run=latest_run_tail piped=open_pipe"
    ),
    "nodeagent.supervision.ready_marks": "Marks=ReadyMarkWriter ReadyMarkWriter.show=publish",
    "nodeagent.supervision.reaping": "reap=reap_old_zombies",
    "nodeagent.supervision.role_errors": "unexpected=describe_unexpected",
    "nodeagent.supervision.server_time": "KeptClock=PersistentClock",
    "nodeagent.supervision.shared_data": (
        "borrowed=find_shared hand_over=move_shared_files_out point=replace_link rescue=move_out_of_removed"
    ),
    "nodeagent.supervision.stop_order": "first=first_to_stop",
    "nodeagent.supervision.supervisor": (
        "Keeper=ProcessSupervisor ProcessSupervisor.until=wait_for_state ProcessSupervisor.want=set_desired"
    ),
    "tiercast.items": "in_batch=name_batch_keys in_listing=name_listing_keys",
    "tiercast.transport": "typed=to_typed_error",
}
